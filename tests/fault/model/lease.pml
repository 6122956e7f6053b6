/* Model of takeover and failsafe (decision 0026) with three members. Node 0 begins as the primary of epoch 1.
 *
 * Each step is atomic. A node's outage of the store, and a lost or delayed request, are modelled as steps that
 * are omitted or delayed. A node may therefore acquire a free lease during its term: it may have sent the request
 * before it vouched. A lease from the store counts from the moment at which the store grants it, which is the
 * longest time that a real holder can assume. The holder may give up at any earlier time.
 *
 * By default the cluster is synchronous. Its safety must not depend on time, so the model then has no clocks: the
 * store may expire the key at any time, and a replaced primary may run forever. The model follows one commit and
 * one read. The request that confirms an epoch for the read is the request to vouch.
 *
 * -DASYNC models `sync: async`. Each timer is a countdown, and one step advances all of them. The clocks run at the
 * same rate, so the primary uses the whole term: the last fifth is the margin for different rates.
 * -DJOIN, with -DASYNC, begins without node 2 in the cluster record. The primary may add it.
 * -DBROKEN_... omits one rule. The search must then find a violation.
 *
 * Properties:
 *   - Each epoch has one holder.
 *   - A node takes a held lease only if a majority of the members has lost the epoch that holds it.
 *   - Asynchronous: two nodes never accept writes at the same time.
 *   - Synchronous: every later epoch begins with an acknowledged commit.
 *   - Synchronous: if a primary confirms its epoch after a read arrived, no later epoch began before that read.
 *
 * The model found the need for the rules marked (M). */

#define N 3
#define W 2
#define R 2
#define EPOCHS 3
#ifndef TERM
#define TERM 2 /* in ticks */
#endif
#define TTL (2 * TERM)

#define BIT(x) (1 << (x))
#define IN(set, x) (((set) >> (x)) & 1)
#define COUNT(set) (IN(set, 0) + IN(set, 1) + IN(set, 2))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define NOBODY N

mtype = { following, acquired, candidate, leading };

/* The lease store. */
byte key_holder = 0; /* NOBODY if the key does not exist */
byte store_epoch = 1;
byte record_epoch = 1;

/* The nodes. A restart keeps only `promised`, `adopted` and `has_commit`. Without clocks, it equals step_down(). */
mtype role[N] = following;
byte epoch[N];    /* of the node's lease */
byte promised[N] = 1;
byte answers[N];  /* the nodes that have promised this candidate's epoch */
byte vouches[N];  /* the nodes that have answered this primary's request; 0 without a request */

/* History. */
byte issued = BIT(1);  /* the epochs that have had a holder */
byte led = BIT(1);     /* the epochs that have begun */
byte lost[EPOCHS + 1]; /* the members that have ever lost each epoch: their reports may be of any age */

#if !defined(ASYNC) || defined(BROKEN_TAKEOVER_WHEN_ASYNC)
#define TAKEOVER
#endif

#ifdef ASYNC
byte key_left = TTL;  /* until the store deletes the key */
byte lease_left[N];   /* until the node stops its writers */
byte term_left[N];    /* until the node's last vouch ends */
byte request_left[N]; /* until the extension ends that the primary's request can give */
byte last_primary;    /* in the cluster record; NOBODY once it has stepped down */
#ifdef JOIN
byte members = 3; /* in the cluster record */
#else
#define members 7
#endif
#ifdef BROKEN_LAST_PRIMARY_FROM_LINEAGE
byte primary_of[EPOCHS + 1];
#define LINEAGE
#endif
#else
#define LINEAGE
byte made_in;     /* the epoch of the commit; 0 before it exists */
byte has_commit;  /* nodes */
byte acks;        /* nodes */
byte begins_with; /* the epochs that began with the commit */
bit best_has_commit[N];
bit read_arrived;
bit replaced_before_read;
#endif

#ifdef LINEAGE
byte adopted[N] = 1;
byte best_epoch[N]; /* the latest adopted epoch in this candidate's answers */
#endif

hidden byte i;

inline check() {
#ifdef ASYNC
  assert((role[0] == leading) + (role[1] == leading) + (role[2] == leading) <= 1)
#else
  assert(COUNT(acks) < W || ((led & ~begins_with) >> (made_in + 1)) == 0)
#endif
}

inline forget_answers(x) {
#ifdef LINEAGE
  best_epoch[x] = 0;
#endif
#ifndef ASYNC
  best_has_commit[x] = 0;
#endif
  answers[x] = 0
}

inline forget_request(x) {
#ifdef ASYNC
  request_left[x] = 0;
#else
  replaced_before_read = replaced_before_read && !vouches[x];
#endif
  vouches[x] = 0
}

inline step_down(x) {
#ifdef ASYNC
  lease_left[x] = 0;
#endif
  forget_answers(x);
  forget_request(x);
  role[x] = following; epoch[x] = 0
}

/* Node `x` receives a message from the holder of epoch `other`. */
inline learn(x, other) {
  if
  :: epoch[x] < other -> step_down(x)
  :: else
  fi
}

/* The store creates, renews or replaces the key. */
inline grant(x) {
#ifdef ASYNC
  key_left = TTL; lease_left[x] = TTL;
#endif
  key_holder = x; store_epoch = epoch[x]
}

inline delete_key() {
#ifdef ASYNC
  key_left = 0;
#endif
  key_holder = NOBODY
}

#define NEXT_EPOCH(x) (MAX(store_epoch, promised[x]) + 1)
#define MAY_ACQUIRE(x) (role[x] == following && NEXT_EPOCH(x) <= EPOCHS)
inline acquire(x) {
  epoch[x] = NEXT_EPOCH(x);
  assert(!IN(issued, epoch[x]));
  issued = issued | BIT(epoch[x]);
  role[x] = acquired;
  grant(x)
}

/* Node `m` promises the epoch of candidate `x`, which receives the answer. */
inline promise(x, m) {
  learn(m, epoch[x]);
  promised[m] = epoch[x];
#ifndef ASYNC
  if
  :: adopted[m] > best_epoch[x] -> best_has_commit[x] = IN(has_commit, m)
  :: adopted[m] == best_epoch[x] -> best_has_commit[x] = best_has_commit[x] | IN(has_commit, m)
  :: else
  fi;
#endif
#ifdef LINEAGE
  best_epoch[x] = MAX(best_epoch[x], adopted[m]);
#endif
  answers[x] = answers[x] | BIT(m)
}

inline lead(x) {
#ifdef ASYNC
  last_primary = x;
#ifdef BROKEN_LAST_PRIMARY_FROM_LINEAGE
  primary_of[epoch[x]] = x;
#endif
#else
  has_commit = (has_commit & ~BIT(x)) | (best_has_commit[x] << x);
  begins_with = begins_with | (best_has_commit[x] << epoch[x]);
#endif
#ifdef LINEAGE
  adopted[x] = epoch[x];
#endif
  role[x] = leading; led = led | BIT(epoch[x]);
  forget_answers(x);
  check()
}

#ifdef ASYNC
inline tick() {
  if
  :: key_left > 1 -> key_left--
  :: else -> delete_key()
  fi;
  for (i : 0 .. N - 1) {
    term_left[i] = MAX(term_left[i], 1) - 1;
    if
    :: request_left[i] > 1 -> request_left[i]--
    :: else -> forget_request(i)
    fi;
    if
    :: lease_left[i] > 1 -> lease_left[i]--
    :: else -> step_down(i)
    fi
  }
}
#endif

/* The conditions of the steps, each with its broken variants. */

#ifdef BROKEN_CREATE_CONDITION /* the transaction writes the key and its epoch, as an acquisition does */
#define MAY_CREATE(x) true
#else
#define MAY_CREATE(x) (store_epoch == epoch[x])
#endif

#ifdef BROKEN_TAKEOVER_MAJORITY
#define ENOUGH_LOST(old) true
#elif defined(BROKEN_TAKEOVER_SAME_EPOCH)
#define ENOUGH_LOST(old) (COUNT(lost[old] | lost[(old) - 1]) >= R)
#else
#define ENOUGH_LOST(old) (COUNT(lost[old]) >= R)
#endif
#ifdef BROKEN_TAKEOVER_CONDITION /* a delayed request replaces any key */
#define STILL_HOLDS(old) true
#else
#define STILL_HOLDS(old) (store_epoch == (old))
#endif

#ifdef BROKEN_VOUCH_AFTER_PROMISE
#define MAY_VOUCH(m, x) true
#else
#define MAY_VOUCH(m, x) (promised[m] <= epoch[x])
#endif

#ifdef BROKEN_ACK_AFTER_PROMISE
#define ACCEPTS(x, from) (role[x] == following && adopted[x] <= (from))
#else
#define ACCEPTS(x, from) (promised[x] <= (from) && epoch[x] < (from))
#endif

#ifdef ASYNC
#ifdef BROKEN_VOUCHES_OF_MAJORITY
#define ENOUGH_VOUCHES(x) (COUNT(vouches[x]) >= N - R + 1)
#else
#define ENOUGH_VOUCHES(x) ((vouches[x] & members) == members)
#endif
#ifdef BROKEN_EXTENSION_FROM_ANSWER
#define EXTENSION(x) TERM
#else
#define EXTENSION(x) request_left[x]
#endif
#ifdef BROKEN_RESTART_WAIT
#define TERM_AFTER_RESTART 0
#else
#define TERM_AFTER_RESTART TERM
#endif
/* The last primary is the node that the cluster record names (M). A lineage may lack the latest epoch. */
#ifdef BROKEN_LAST_PRIMARY_FROM_LINEAGE
#define LAST_PRIMARY(x) primary_of[best_epoch[x]]
#else
#define LAST_PRIMARY(x) last_primary
#endif
#ifdef BROKEN_TERM_WAIT
#define HAS_WAITED(x) true
#else
#define HAS_WAITED(x) (term_left[x] == 0 || LAST_PRIMARY(x) == NOBODY || IN(answers[x], LAST_PRIMARY(x)))
#endif
#ifdef BROKEN_ONLY_MEMBERS_LEAD /* the primary needs no vouch from a node outside the record */
#define MAY_LEAD(x) ((answers[x] & members) && HAS_WAITED(x))
#else
#define MAY_LEAD(x) (IN(members, x) && HAS_WAITED(x))
#endif
/* The primary writes a new member to the record only when its lease no longer rests on earlier vouches (M):
 * the lease from the store must last at least as long as the extension. */
#ifdef BROKEN_JOIN_DURING_EXTENSION
#define MAY_ADD(x) true
#else
#define MAY_ADD(x) (key_holder == (x) && lease_left[x] <= key_left)
#endif
#else
#ifdef BROKEN_CONFIRMATION_QUORUM
#define ENOUGH_VOUCHES(x) (COUNT(vouches[x]) >= N - R)
#else
#define ENOUGH_VOUCHES(x) (COUNT(vouches[x]) >= N - R + 1)
#endif
#define MAY_LEAD(x) (COUNT(answers[x]) >= R)
#endif

inline vouch(m, x) {
  learn(m, epoch[x]);
#ifdef ASYNC
  term_left[m] = TERM;
#endif
  vouches[x] = vouches[x] | BIT(m)
}

#ifndef ASYNC
/* Node `x` adopts epoch `from`, with its starting content or also with the commit that it made later. */
inline receive(x, from, with_commit) {
  step_down(x);
  promised[x] = MAX(promised[x], from); adopted[x] = from;
  has_commit = (has_commit & ~BIT(x)) | ((with_commit || IN(begins_with, from)) << x);
  acks = acks | (with_commit << x);
  check()
}
#endif

/* The steps of node `me` with another node, or for one epoch, as alternatives of its loop. */
#define ASK(m) \
  :: d_step { role[me] == candidate && !IN(answers[me], m) && promised[m] <= epoch[me] -> promise(me, m) } \
  :: d_step { vouches[me] && !IN(vouches[me], m) && MAY_VOUCH(m, me) -> vouch(m, me) }
#define TAKE_OVER(old) \
  :: d_step { store_epoch == old && IN(led, old) && role[me] == following && promised[me] <= old -> \
       lost[old] = lost[old] | BIT(me) } \
  :: d_step { MAY_ACQUIRE(me) && key_holder != NOBODY && IN(lost[old], me) && ENOUGH_LOST(old) && STILL_HOLDS(old) -> \
       assert(2 * COUNT(lost[store_epoch]) > N); \
       acquire(me) }
#define FOLLOW(from) \
  :: d_step { IN(led, from) && ACCEPTS(me, from) && adopted[me] < from -> receive(me, from, 0) } \
  :: d_step { made_in == from && ACCEPTS(me, from) && !IN(acks, me) -> receive(me, from, 1) }

proctype node(byte me) {
end:
  do
  :: d_step { MAY_ACQUIRE(me) && key_holder == NOBODY -> acquire(me) }
  :: d_step { role[me] != following && key_holder == me && store_epoch == epoch[me] -> grant(me) } /* a renewal */
  :: d_step { role[me] == leading && key_holder == NOBODY && MAY_CREATE(me) -> grant(me) }
  :: d_step { role[me] == following && key_holder == me -> delete_key() } /* a release */
  :: d_step { role[me] != following -> step_down(me) }
  :: d_step { role[me] == acquired && record_epoch < epoch[me] ->
       record_epoch = epoch[me]; role[me] = candidate;
       promise(me, me) }
  ASK((me + 1) % N)
  ASK((me + 2) % N)
  :: d_step { role[me] == candidate && record_epoch == epoch[me] && MAY_LEAD(me) -> lead(me) }
#ifdef TAKEOVER
  TAKE_OVER(1)
  TAKE_OVER(2)
#endif
#ifdef ASYNC
  :: d_step { role[me] == leading -> vouches[me] = BIT(me); request_left[me] = TERM }
  :: d_step { vouches[me] && ENOUGH_VOUCHES(me) ->
       lease_left[me] = MAX(lease_left[me], EXTENSION(me));
       forget_request(me) }
  :: d_step { step_down(me); term_left[me] = TERM_AFTER_RESTART } /* a restart */
  :: d_step { role[me] == leading && record_epoch == epoch[me] -> step_down(me); last_primary = NOBODY } /* a handoff */
#ifdef BROKEN_LAST_PRIMARY_BEFORE_WAIT /* the record names a candidate that is still waiting (M) */
  :: d_step { role[me] == candidate && record_epoch == epoch[me] -> last_primary = me }
#endif
#ifdef JOIN
  :: d_step { role[me] == leading && record_epoch == epoch[me] && MAY_ADD(me) -> members = 7 }
#endif
#else
  :: d_step { role[me] == leading && !made_in ->
       made_in = epoch[me]; has_commit = BIT(me); acks = BIT(me) }
  FOLLOW(1)
  FOLLOW(2)
  :: d_step { role[me] == leading && !read_arrived ->
       read_arrived = 1; replaced_before_read = (led >> (epoch[me] + 1)) != 0;
       vouches[me] = BIT(me) }
  :: d_step { vouches[me] && ENOUGH_VOUCHES(me) ->
       assert(!replaced_before_read);
       forget_request(me) }
#endif
  od
}

init {
  atomic {
    role[0] = leading; epoch[0] = 1;
    grant(0);
    run node(0); run node(1); run node(2)
  }
end:
  do
#ifdef ASYNC
  :: d_step { tick(); skip }
#else
  :: d_step { delete_key() }
#endif
  od
}

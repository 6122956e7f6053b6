/* Model of the epoch protocol (decision 0009). Of N members, W acknowledge a commit and R promise before a
 * new epoch begins. The model has no clocks and no lease: any node may begin an epoch at any time, and an
 * old primary continues until it learns of a later epoch. The results therefore hold for any behaviour of
 * the lease store and the clocks.
 *
 * Each step is atomic and durable. Node downtime and lost or delayed messages are modelled as steps that
 * are omitted or delayed, so members may receive data from a primary that has already failed. A commit is
 * acknowledged once W members have acknowledged it, not necessarily at the same time.
 *
 * Properties:
 *   - Each epoch has at most one primary.
 *   - An epoch begins with every commit acknowledged before it.
 *   - A commit is never acknowledged after a later epoch began without it.
 *   - In a final state, the newest epoch has a primary, all members have joined it and all its commits are
 *     acknowledged, unless its node was restarted.
 *
 * -DASYNC models `sync: async`. A commit must then survive if every member that the cluster record lists
 * as in sync has it.
 * -DSTATIC begins with node 0 as the static primary of epoch 1. The nodes move to elections in any order, and
 * every durable commit of the static primary must survive.
 * -DRESTORE lets node 2 lose its last commit once, to a snapshot with a lower counter than the cluster record has
 * (decision 0018).
 * -DBACKUP, with -DASYNC, adds a backup from which a candidate may catch up (docs/internals/backup.md).
 * -DBROKEN_... omits one rule. The search must then find a violation.
 *
 * Commits are numbered from 1. A database's log is an octal number whose lowest digit is the first commit. */
#ifndef N
#define N 3
#endif
#ifndef W
#define W 2
#endif
#ifndef R
#define R 2 /* N - W + 1, at least a majority */
#endif
#ifndef DBS
#define DBS 1
#endif
#ifndef EPOCHS
#define EPOCHS 3
#endif
#ifndef COMMITS
#define COMMITS 2
#endif

#define LEN(l) ((l) == 0 -> 0 : ((l) < 8 -> 1 : ((l) < 64 -> 2 : 3)))
#define FIRST(l, n) ((l) & ((1 << (3 * (n))) - 1))
#define LAST(l) ((l) >> (3 * (LEN(l) - 1)))
#define IS_PREFIX(a, b) (FIRST(b, LEN(a)) == (a))
#define HAS(l, c) (((l) & 7) == (c) || (((l) >> 3) & 7) == (c) || (((l) >> 6) & 7) == (c))
#define COUNT(m) (((m) & 1) + (((m) >> 1) & 1) + (((m) >> 2) & 1) + (((m) >> 3) & 1))
#define AT(n, d) ((n) * DBS + (d))
#define ALL(x) (x(0) && (DBS == 1 || x(DBS - 1)))

mtype = { following, candidate, leading };

/* Durable state of each node. */
byte promised[N];
byte adopted[N];
short log[N * DBS];
/* Volatile state, lost at a restart. */
mtype role[N] = following;
byte primary_epoch[N];         /* the epoch in which the node is a candidate or the primary */
bit unsynced[N * DBS]; /* the log's last commit is not durable yet */
byte answers[N];       /* bit set of the members that promised */
byte best_epoch[N * DBS]; /* the newest among the answers */
short best[N * DBS];      /* the longest log in that epoch */

/* Global history. */
byte epochs;                    /* number of epochs issued by the lease store */
bit calm;                       /* no node restarts any more */
bit given_up;                   /* the node of the newest epoch was restarted */
byte led;                       /* bit set of the epochs that began */
short sent[(EPOCHS + 1) * DBS]; /* the durable log of each epoch's primary */
byte start[(EPOCHS + 1) * DBS]; /* its length when the epoch began */
byte commits;
byte made_in[COMMITS + 1];
byte database[COMMITS + 1];
byte acks[COMMITS + 1];         /* bit set of the members that ever acknowledged the commit */

byte kept_from[COMMITS + 1];    /* every epoch after this one must have it; 0: it may be lost */

#ifdef STATIC
byte moved; /* bit set of the nodes that take part in elections */
#define ELECTS(x) (moved & (1 << (x)))
#define IS_STATIC_COMMIT (made_in[c] == 1 && HAS(sent[AT(1, database[c])], c))
#else
#define ELECTS(x) true
#define IS_STATIC_COMMIT false
#endif
/* A candidate needs the answer of the static primary, or of a node that has adopted an elected epoch. */
#if defined(STATIC) && !defined(BROKEN_STATIC_PRIMARY)
#define ENDS_STATIC ((answers[me] & 1) || elected[me])
bit elected[N];
#define NOTE_ELECTED(n, m) elected[n] = elected[n] || adopted[m] > 1;
#define FORGET_ELECTED(x) elected[x] = 0;
#else
#define ENDS_STATIC true
#define NOTE_ELECTED(n, m)
#define FORGET_ELECTED(x)
#endif

#ifdef RESTORE
bit restored;    /* it has happened */
bit low_counter; /* node 2 has not taken its primary's counter since */
#endif
/* An answer with a low counter counts only if all members answer. */
#if defined(RESTORE) && !defined(BROKEN_COUNTER)
bit doubted[N];
#define COUNTED (doubted[me] && answers[me] != 7 -> answers[me] & 3 : answers[me])
#define NOTE_COUNTER(n, m) doubted[n] = doubted[n] || (m == 2 && low_counter);
#define FORGET_COUNTER(x) doubted[x] = 0;
#else
#define COUNTED answers[me]
#define NOTE_COUNTER(n, m)
#define FORGET_COUNTER(x)
#endif

#ifdef BACKUP
short backup; /* of database 0 */
byte backup_epoch;
#endif

#ifdef ASYNC
#define HOLDS(m) \
  (!(in_sync & (1 << (m))) || (HAS(log[AT(m, database[c])], c) && !(unsynced[AT(m, database[c])] && LAST(log[AT(m, database[c])]) == c)))
#define ENOUGH ((led & (1 << record)) && HAS(sent[AT(record, database[c])], c) && HOLDS(0) && HOLDS(1) && HOLDS(2))
#define KEPT_FROM record
#ifdef BROKEN_RECORD /* the candidate uses a record that an old primary has changed since */
#define MAY_LEAD (answers[me] & read_in_sync[me])
byte read_in_sync[N];
#else
#define MAY_LEAD (record == primary_epoch[me] && (answers[me] & in_sync))
#endif
#define BEGINS (noted[me] && record == primary_epoch[me])
byte record; /* the epoch in the cluster record */
byte in_sync = 7;
bit noted[N]; /* the record lists the members that are in sync when this node's epoch begins */
#else
#define ENOUGH (COUNT(acks[c]) >= W)
#define KEPT_FROM made_in[c]
#define MAY_LEAD (COUNT(COUNTED) >= R && ENDS_STATIC)
#define BEGINS MAY_LEAD
#endif

#ifdef ASYNC
#define FORGET_NOTE(x) noted[x] = 0;
#else
#define FORGET_NOTE(x)
#endif

hidden byte c, d, e;

#ifdef BROKEN_ACK_BEFORE_ADOPTED
#define HAS_ADOPTED(x) true
#else
#define HAS_ADOPTED(x) (adopted[x] == promised[x])
#endif
#ifdef BROKEN_ACK_BEFORE_SYNC
#define IS_SYNCED(d) true
#else
#define IS_SYNCED(d) !(unsynced[d] && LAST(log[d]) == c)
#endif
#define LAST_MADE_IN(l) ((l) == 0 -> 0 : made_in[LAST(l)])
#ifdef BROKEN_LONGEST_LOG
#define EPOCH_OF(m, d) 0
#elif defined(BROKEN_ONLY_ADOPTED)
#define EPOCH_OF(m, d) adopted[m]
#else
#define EPOCH_OF(m, d) (LAST_MADE_IN(log[AT(m, d)]) > adopted[m] -> LAST_MADE_IN(log[AT(m, d)]) : adopted[m])
#endif

/* Member `x` acknowledges the commits of its epoch that it holds. */
inline acknowledge(x) {
  c = 1;
  do
  :: c <= commits ->
     d = AT(x, database[c]);
     if
     :: HAS(log[d], c) && made_in[c] == promised[x] && HAS_ADOPTED(x) && IS_SYNCED(d) -> acks[c] = acks[c] | (1 << x)
     :: else
     fi;
     c++
  :: else -> break
  od;
  check()
}

/* Asserts that every later epoch began with each commit that must survive. */
inline check() {
  c = 1;
  do
  :: c <= commits ->
     if
     :: !kept_from[c] && (ENOUGH || IS_STATIC_COMMIT) -> kept_from[c] = KEPT_FROM
     :: else
     fi;
     e = kept_from[c] + 1;
     do
     :: e <= EPOCHS ->
        assert(!kept_from[c] || !(led & (1 << e)) || HAS(sent[AT(e, database[c])], c));
        e++
     :: else -> break
     od;
     c++
  :: else -> break
  od;
  c = 0
}

/* Node `n` receives the answer of `m`. Logs are ranked first by the newest epoch whose starting content
 * they must contain (the adopted epoch or that of the last commit), then by length. */
inline hear(n, m) {
  answers[n] = answers[n] | (1 << m); NOTE_ELECTED(n, m) NOTE_COUNTER(n, m)
  d = 0;
  do
  :: d < DBS ->
     e = EPOCH_OF(m, d);
     if
     :: e > best_epoch[AT(n, d)] || (e == best_epoch[AT(n, d)] && LEN(log[AT(m, d)]) > LEN(best[AT(n, d)])) ->
        best_epoch[AT(n, d)] = e; best[AT(n, d)] = log[AT(m, d)]
     :: else
     fi;
     d++
  :: else -> break
  od;
  c = 0
}

inline forget_election(x) {
  role[x] = following; primary_epoch[x] = 0; answers[x] = 0; FORGET_NOTE(x) FORGET_ELECTED(x) FORGET_COUNTER(x)
  d = 0;
  do
  :: d < DBS -> best_epoch[AT(x, d)] = 0; best[AT(x, d)] = 0; d++
  :: else -> break
  od;
  c = 0
}

/* A member finishes its pending writes before it promises, and reports only durable data. */
inline promise(x, epoch) {
  if
  :: promised[x] < epoch ->
     d = 0;
     do
     :: d < DBS ->
        unsynced[AT(x, d)] = 0;
        if
        :: role[x] == leading -> sent[AT(primary_epoch[x], d)] = log[AT(x, d)]
        :: else
        fi;
        d++
     :: else -> break
     od;
     acknowledge(x);
     forget_election(x);
     promised[x] = epoch
  :: else
  fi;
  c = 0
}

inline restart(x) {
  d = 0;
  do
  :: d < DBS ->
     if
     :: unsynced[AT(x, d)] -> log[AT(x, d)] = FIRST(log[AT(x, d)], LEN(log[AT(x, d)]) - 1); unsynced[AT(x, d)] = 0
     :: else
     fi;
     d++
  :: else -> break
  od;
  if
  :: primary_epoch[x] == epochs && epochs > 0 -> given_up = 1
  :: else
  fi;
  forget_election(x)
}

/* `x` has the epoch's starting content of database d, and nothing else. */
#define IN_EPOCH(x, epoch, d) (LEN(log[AT(x, d)]) >= start[AT(epoch, d)] && IS_PREFIX(log[AT(x, d)], sent[AT(epoch, d)]))
#ifdef BROKEN_PROMISE
#define ACCEPTS(x, epoch) (role[x] == following && (led & (1 << (epoch))))
#else
#define ACCEPTS(x, epoch) (role[x] == following && (led & (1 << (epoch))) && promised[x] <= (epoch))
#endif

/* The steps of node `me` as alternatives of its loop. */
#define ASK(m) \
  :: d_step { role[me] == candidate && ELECTS(m) && !(answers[me] & (1 << (m))) && promised[m] <= primary_epoch[me] -> \
       promise(m, primary_epoch[me]); hear(me, m) } \
  :: d_step { role[me] == candidate && ELECTS(m) && promised[m] < primary_epoch[me] -> promise(m, primary_epoch[me]) } /* the answer is lost */
#define PULL(d0) \
  :: d_step { role[me] == candidate && MAY_LEAD && log[AT(me, d0)] != best[AT(me, d0)] -> \
       log[AT(me, d0)] = best[AT(me, d0)] }
#define COMMIT(d0) \
  :: d_step { role[me] == leading && commits < COMMITS && !unsynced[AT(me, d0)] && LEN(log[AT(me, d0)]) < 3 -> \
       commits++; made_in[commits] = primary_epoch[me]; database[commits] = d0; \
       log[AT(me, d0)] = log[AT(me, d0)] | (commits << (3 * LEN(log[AT(me, d0)]))); unsynced[AT(me, d0)] = 1; \
       acknowledge(me) }
#define SYNC(d0) \
  :: d_step { unsynced[AT(me, d0)] -> \
       unsynced[AT(me, d0)] = 0; \
       if \
       :: role[me] == leading -> sent[AT(primary_epoch[me], d0)] = log[AT(me, d0)] \
       :: else \
       fi; \
       acknowledge(me) }
#define TAKE(epoch, d0) \
  :: d_step { ACCEPTS(me, epoch) && !IN_EPOCH(me, epoch, d0) -> /* diverged commits go to lost+found */ \
       promised[me] = epoch; \
       log[AT(me, d0)] = FIRST(sent[AT(epoch, d0)], start[AT(epoch, d0)]); unsynced[AT(me, d0)] = 0 } \
  :: d_step { ACCEPTS(me, epoch) && IN_EPOCH(me, epoch, d0) && !unsynced[AT(me, d0)] && \
              LEN(log[AT(me, d0)]) < LEN(sent[AT(epoch, d0)]) -> \
       promised[me] = epoch; \
       log[AT(me, d0)] = FIRST(sent[AT(epoch, d0)], LEN(log[AT(me, d0)]) + 1); unsynced[AT(me, d0)] = 1; \
       acknowledge(me) }
#define STEP_DOWN(epoch) \
  :: d_step { role[me] != following && ELECTS(me) && primary_epoch[me] < (epoch) && (led & (1 << (epoch))) -> promise(me, epoch) }
#ifdef BROKEN_ADOPT_BEFORE_SYNC
#define ALL_SYNCED true
#else
#define ALL_SYNCED (!unsynced[AT(me, 0)] && !unsynced[AT(me, DBS - 1)])
#endif
#define ADOPT(epoch) \
  :: d_step { ACCEPTS(me, epoch) && adopted[me] < (epoch) && ALL_SYNCED && IN_EPOCH(me, epoch, 0) && \
              IN_EPOCH(me, epoch, DBS - 1) -> \
       promised[me] = epoch; adopted[me] = epoch; acknowledge(me) }

/* With `sync: async`, the cluster record decides. A candidate writes its epoch to the record before it
 * relies on the record, so that an old primary can no longer change it. */
#ifdef BROKEN_RECORD
#define CLAIM \
  :: d_step { role[me] == candidate && !read_in_sync[me] -> read_in_sync[me] = in_sync }
#define MAY_MARK role[me] == leading
#else
#define CLAIM \
  :: d_step { role[me] == candidate && record < primary_epoch[me] -> record = primary_epoch[me] }
#define MAY_MARK role[me] == leading && record == primary_epoch[me]
#endif
/* `m` has answered and holds the starting content of the new epoch. */
#define SAME(m) \
  ((answers[me] & (1 << (m))) && log[AT(m, 0)] == log[AT(me, 0)] && \
   log[AT(m, DBS - 1)] == log[AT(me, DBS - 1)])
/* Before a client can write. */
#define NOTE \
  :: d_step { role[me] == candidate && !noted[me] && MAY_LEAD && PULLED(0) && PULLED(DBS - 1) -> \
       noted[me] = 1; record = primary_epoch[me]; \
       in_sync = (1 << me) | (SAME(0) << 0) | (SAME(1) << 1) | (SAME(2) << 2); check() }
#define MARK(m) \
  :: d_step { MAY_MARK && me != m && (in_sync & (1 << (m))) -> \
       in_sync = in_sync & ~(1 << (m)); check() } \
  :: d_step { MAY_MARK && !(in_sync & (1 << (m))) && adopted[m] == primary_epoch[me] && \
              !unsynced[AT(m, 0)] && !unsynced[AT(m, DBS - 1)] && \
              log[AT(m, 0)] == sent[AT(primary_epoch[me], 0)] && log[AT(m, DBS - 1)] == sent[AT(primary_epoch[me], DBS - 1)] -> \
       in_sync = in_sync | (1 << (m)); check() }

#define PULLED(d) (log[AT(me, d)] == best[AT(me, d)])

#ifdef BROKEN_COUNTER_BEFORE_DATA
#define HAS_CAUGHT_UP true
#else
#define HAS_CAUGHT_UP (log[AT(me, 0)] == sent[AT(adopted[me], 0)] && !unsynced[AT(me, 0)])
#endif
#ifdef BROKEN_BACKUP_EPOCH /* the candidate takes commits that an earlier election has discarded */
#define BACKUP_IS_NEWER (backup != best[AT(me, 0)] && LEN(backup) >= LEN(best[AT(me, 0)]))
#else
#define BACKUP_IS_NEWER (backup_epoch >= best_epoch[AT(me, 0)] && LEN(backup) > LEN(best[AT(me, 0)]))
#endif

proctype node(byte me) {
end:
  do
  :: d_step { role[me] == following && ELECTS(me) && epochs < EPOCHS && (epochs > 0 || me == 0) -> /* the lease store gives it a new epoch */
       epochs++; given_up = 0;
       promise(me, epochs);
       role[me] = candidate; primary_epoch[me] = epochs;
       hear(me, me) }
  ASK(0)
  ASK(1)
  ASK(2)
  PULL(0)
  COMMIT(0)
  SYNC(0)
  TAKE(1, 0)
  TAKE(2, 0)
  TAKE(3, 0)
  ADOPT(1)
  ADOPT(2)
  ADOPT(3)
  STEP_DOWN(2)
  STEP_DOWN(3)
#if DBS > 1
  PULL(1)
  COMMIT(1)
  SYNC(1)
  TAKE(1, 1)
  TAKE(2, 1)
  TAKE(3, 1)
#endif
#if EPOCHS > 3
  TAKE(4, 0)
  ADOPT(4)
  STEP_DOWN(4)
#if DBS > 1
  TAKE(4, 1)
#endif
#endif
  :: d_step { role[me] == candidate && BEGINS && PULLED(0) && PULLED(DBS - 1) ->
       assert(!(led & (1 << primary_epoch[me])));
       led = led | (1 << primary_epoch[me]); adopted[me] = primary_epoch[me]; role[me] = leading;
       d = 0;
       do
       :: d < DBS -> sent[AT(primary_epoch[me], d)] = log[AT(me, d)]; start[AT(primary_epoch[me], d)] = LEN(log[AT(me, d)]); d++
       :: else -> break
       od;
       check() }
#ifdef ASYNC
  CLAIM
  NOTE
  MARK(0)
  MARK(1)
  MARK(2)
#endif
#ifdef STATIC
  :: d_step { !ELECTS(me) -> restart(me); moved = moved | (1 << me) }
#endif
#ifdef RESTORE
  :: d_step { me == 2 && !restored && role[me] == following && log[AT(me, 0)] && LAST_MADE_IN(log[AT(me, 0)]) == adopted[me] ->
       restored = 1; low_counter = 1; unsynced[AT(me, 0)] = 0;
       log[AT(me, 0)] = FIRST(log[AT(me, 0)], LEN(log[AT(me, 0)]) - 1) }
  :: d_step { me == 2 && low_counter && adopted[me] == promised[me] && HAS_CAUGHT_UP -> low_counter = 0 }
#endif
#ifdef BACKUP
  :: d_step { role[me] == leading && primary_epoch[me] >= backup_epoch && backup != sent[AT(primary_epoch[me], 0)] ->
       backup = sent[AT(primary_epoch[me], 0)]; backup_epoch = primary_epoch[me] }
  :: d_step { role[me] == candidate && MAY_LEAD && !noted[me] && backup_epoch < primary_epoch[me] && BACKUP_IS_NEWER ->
       best[AT(me, 0)] = backup; best_epoch[AT(me, 0)] = backup_epoch }
#endif
  :: d_step { !calm && ELECTS(me) && (role[me] != following || unsynced[AT(me, 0)] || unsynced[AT(me, DBS - 1)]) -> restart(me) }
  od
}

#define SETTLED(x) \
  (adopted[x] == EPOCHS && log[AT(x, 0)] == sent[AT(EPOCHS, 0)] && log[AT(x, DBS - 1)] == sent[AT(EPOCHS, DBS - 1)])

init {
  atomic {
#ifdef STATIC
    epochs = 1; led = 2; role[0] = leading; primary_epoch[0] = 1; promised[0] = 1; adopted[0] = 1;
#endif
    c = 0;
    do
    :: c < N -> run node(c); c++
    :: else -> break
    od
  }
  calm = 1;
  timeout -> assert(epochs == EPOCHS && (given_up || (SETTLED(0) && SETTLED(1) && SETTLED(2))))
}

/* Model of membership changes (decision 0027). The primary changes the list of members any number of times, to
 * any other list. The model follows one commit, which any primary may make at any time.
 *
 * Each step is atomic and durable. Downtime and lost or delayed messages are modelled as steps that are omitted or
 * delayed. The primary of an epoch is not tied to a node: its own disk is a member like the others, or none.
 *
 * A write of the cluster record is a compare-and-swap. A write with an unknown outcome may take effect at any later
 * time, until another write has changed the record's version.
 *
 * A failover is one step, in which the candidate writes its epoch to the record, reads the list and receives the
 * promises of at least R members. epochs.pml checks the separate steps. An earlier write or promise only prevents
 * steps of the old primary, which continues to collect acknowledgements after the failover.
 *
 * Property: every later epoch begins with an acknowledged commit.
 *
 * W is a majority of the list. -DFIXED sets it to 2. With -DRULES, a change may also switch between the two.
 * -DCHANGES limits the number of changes.
 * -DBROKEN_... omits one rule. The search must then find a violation.
 *
 * The model found the need for the rules marked (M). */

#ifndef N
#define N 4 /* nodes, 3 to 5 */
#endif
#ifndef EPOCHS
#define EPOCHS 2 /* 2 or 3 */
#endif

#define BIT(x) (1 << (x))
#define IN(set, x) (((set) >> (x)) & 1)
#define COUNT(set) (IN(set, 0) + IN(set, 1) + IN(set, 2) + IN(set, 3) + IN(set, 4))
#define MAX(a, b) ((a) > (b) -> (a) : (b))

/* A list is a set of nodes, with one more bit for its `sync` rule. 0 stands for no list. */
#define W_IS_2 32
#define MAJORITY(list) (COUNT(list) / 2 + 1)
#define W(list) (((list) & W_IS_2) -> 2 : MAJORITY(list))
/* Either of two members may lead alone. */
#ifdef BROKEN_ALONE /* also one of three */
#define GOES_ON_ALONE(list) (!((list) & W_IS_2) && COUNT(list) <= 3)
#else
#define GOES_ON_ALONE(list) (!((list) & W_IS_2) && COUNT(list) <= 2)
#endif
#define R(list) (GOES_ON_ALONE(list) -> 1 : MAX(COUNT(list) - W(list) + 1, MAJORITY(list)))
#define HAS_QUORUM(nodes, list) (COUNT((nodes) & (list)) >= W(list))
#if defined(FIXED) || defined(RULES)
#define FIRST_RULE W_IS_2
#else
#define FIRST_RULE 0
#endif

/* The lease store. */
byte epoch = 1;
byte recorded;      /* the list in the cluster record */
byte late_write[2]; /* the lists of the writes that may still take effect: of step 3, and of giving up */

/* The nodes. */
byte promised[N];
byte adopted[N];
byte has_commit; /* nodes */

/* The primary of each epoch but the last, whose steps cannot affect the property. */
typedef Primary {
  byte old_list;  /* C */
  byte new_list;  /* D; 0 without a change */
  byte saved_old; /* in DATA/members */
  byte saved_new;
  byte written;     /* the list of a write that has succeeded, before step 4 */
  bit needs_commit; /* step 2 waits for the commit */
  bit has_waited    /* step 2 is complete */
}
Primary primary[EPOCHS];
#define CURRENT primary[epoch]

/* The commit. */
byte made_in; /* 0 before it exists */
byte acks;    /* nodes */
bit acknowledged;
byte begins_with; /* the epochs that began with it */

#ifdef CHANGES
byte changes;
#define MAY_CHANGE (changes < CHANGES)
#else
#define MAY_CHANGE true
#endif

byte chosen; /* the result of choose_nodes(); 0 between steps */
hidden byte i, best_epoch, best_has_commit;

#define CURRENT_HAS_COMMIT (made_in == epoch || IN(begins_with, epoch))
#define ADOPTED(m) ((m) < N && adopted[(m) % N] == epoch)
#define ADOPTERS (ADOPTED(0) | (ADOPTED(1) << 1) | (ADOPTED(2) << 2) | (ADOPTED(3) << 3) | (ADOPTED(4) << 4))

#ifdef BROKEN_JOINT_QUORUM
#define IS_COMPLETE(p) HAS_QUORUM(acks, p.old_list)
#elif defined(BROKEN_OLD_QUORUM)
#define IS_COMPLETE(p) HAS_QUORUM(acks, (p.new_list -> p.new_list : p.old_list))
#else
#define IS_COMPLETE(p) (HAS_QUORUM(acks, p.old_list) && (!p.new_list || HAS_QUORUM(acks, p.new_list)))
#endif
#ifdef BROKEN_WAIT
#define HAS_CAUGHT_UP true
#else
#define HAS_CAUGHT_UP HAS_QUORUM(ADOPTERS & (CURRENT.needs_commit -> has_commit : 31), CURRENT.new_list)
#endif

#define MAY_CHOOSE(bits) if :: chosen = chosen | (bits) :: skip fi
inline choose_nodes() {
  MAY_CHOOSE(1); MAY_CHOOSE(2); MAY_CHOOSE(4);
#if N > 3
  MAY_CHOOSE(8);
#endif
#if N > 4
  MAY_CHOOSE(16);
#endif
}

inline check() {
  for (i : made_in + 1 .. epoch) {
    assert(!acknowledged || IN(begins_with, i))
  }
  skip
}

inline use_lists(p, first, second) {
  p.old_list = first; p.new_list = second;
  p.written = 0; p.needs_commit = 0; p.has_waited = 0
}

inline save_lists(p) {
  p.saved_old = p.old_list; p.saved_new = p.new_list
}

/* Clears the state of a replaced primary that has no commit to acknowledge. */
inline forget_if_idle(e) {
  if
  :: e < epoch && (made_in != e || acknowledged) -> use_lists(primary[e], 0, 0); save_lists(primary[e])
  :: else
  fi
}

/* A write takes effect. It must change the record's version even if the list stays the same. */
inline store(list) {
#ifdef BROKEN_SAME_VERSION /* the store ignores a write of the value that it has */
  if
  :: recorded != list -> recorded = list; late_write[0] = 0; late_write[1] = 0
  :: else
  fi
#else
  recorded = list; late_write[0] = 0; late_write[1] = 0
#endif
}

/* Step 1. */
inline begin_change(list) {
#ifdef CHANGES
  changes++;
#endif
  use_lists(CURRENT, CURRENT.old_list, list);
  save_lists(CURRENT);
  CURRENT.needs_commit = CURRENT_HAS_COMMIT
}

/* Step 4. The primary saves the one list before a commit can succeed without the other (M). */
inline end_change(p) {
  use_lists(p, p.written, 0);
#ifndef BROKEN_SAVE_ORDER
  save_lists(p)
#endif
}

/* The new process repeats step 2 for everything in its log. */
inline hot_restart(e) {
#ifdef BROKEN_HOT_RESTART
  use_lists(primary[e], primary[e].saved_old, 0);
#else
  use_lists(primary[e], primary[e].saved_old, primary[e].saved_new);
#endif
  primary[e].needs_commit = primary[e].new_list && (made_in == e || IN(begins_with, e))
}

/* The members in `answers` promise the next epoch, which begins with the best of their copies. */
inline fail_over(answers) {
  epoch++;
  late_write[0] = 0; late_write[1] = 0;
  best_epoch = 0; best_has_commit = 0;
  for (i : 0 .. N - 1) {
    if
    :: IN(answers, i) ->
       promised[i] = epoch;
       if
       :: adopted[i] > best_epoch -> best_epoch = adopted[i]; best_has_commit = IN(has_commit, i)
       :: adopted[i] == best_epoch -> best_has_commit = best_has_commit | IN(has_commit, i)
       :: else
       fi
    :: else
    fi
  }
  begins_with = begins_with | (best_has_commit << epoch);
  check();
  forget_if_idle(epoch - 1);
  /* A primary with other `sync` rules keeps the recorded ones, and changes them like a list (M). */
#ifdef BROKEN_RULES_AT_ELECTION
  recorded = recorded ^ W_IS_2;
#endif
  if
  :: epoch < EPOCHS -> use_lists(CURRENT, recorded, 0); save_lists(CURRENT)
  :: else -> recorded = 0
  fi
}

/* The steps of the primary of epoch `e` that do not need the store, as alternatives of the loop. */
#define LEAD(e) \
  :: d_step { made_in == e && !acknowledged && IS_COMPLETE(primary[e]) -> \
       acknowledged = 1; acks = 0; \
       check(); \
       forget_if_idle(e) } \
  :: d_step { primary[e].written -> end_change(primary[e]) } \
  :: d_step { primary[e].saved_new -> hot_restart(e) } \
  RECEIVE(e, 0) RECEIVE(e, 1) RECEIVE(e, 2) RECEIVE(e, 3) RECEIVE(e, 4)
/* Node `m` adopts epoch `e` with its starting content, and then receives the commit. */
#define RECEIVE(e, m) \
  :: d_step { m < N && e <= epoch && promised[m % N] <= e && adopted[m % N] < e -> \
       promised[m % N] = e; adopted[m % N] = e; \
       has_commit = (has_commit & ~BIT(m)) | (IN(begins_with, e) << m) } \
  :: d_step { m < N && made_in == e && promised[m % N] == e && adopted[m % N] == e && !IN(has_commit, m) -> \
       has_commit = has_commit | BIT(m); \
       acks = (acknowledged -> 0 : acks | BIT(m)) }
/* The current primary writes `list` to the record, with a successful or an unknown outcome. */
#define WRITE(condition, list, slot) \
  :: d_step { epoch < EPOCHS && CURRENT.new_list && !CURRENT.written && condition -> \
       store(list); CURRENT.written = list } \
  :: d_step { epoch < EPOCHS && CURRENT.new_list && !CURRENT.written && condition -> late_write[slot] = list } \
  :: d_step { late_write[slot] -> i = late_write[slot]; store(i) }

init {
  atomic {
    /* The nodes are interchangeable, so only the size of the first list matters. */
    select (chosen : 2 .. N);
    recorded = (BIT(chosen) - 1) | FIRST_RULE; chosen = 0;
    use_lists(CURRENT, recorded, 0);
    save_lists(CURRENT);
    d_step {
      for (i : 0 .. N - 1) {
        promised[i] = 1; adopted[i] = 1
      }
      skip
    }
  }
end:
  do
  :: d_step { epoch < EPOCHS && !made_in -> made_in = epoch }
  :: atomic { epoch < EPOCHS && !CURRENT.new_list && MAY_CHANGE ->
       choose_nodes();
#ifdef RULES
       MAY_CHOOSE(W_IS_2);
#else
       chosen = chosen | FIRST_RULE;
#endif
       d_step {
         if
         :: COUNT(chosen) >= W(chosen) && chosen != CURRENT.old_list -> begin_change(chosen)
         :: else
         fi;
         chosen = 0
       } }
  :: d_step { epoch < EPOCHS && CURRENT.new_list && !CURRENT.has_waited && HAS_CAUGHT_UP -> /* step 2 */
       CURRENT.has_waited = 1; CURRENT.needs_commit = 0 }
  WRITE(CURRENT.has_waited, CURRENT.new_list, 0) /* step 3 */
  WRITE(true, CURRENT.old_list, 1)               /* giving up */
#ifdef BROKEN_GIVE_UP /* the primary only reads the record */
  :: d_step { epoch < EPOCHS && CURRENT.new_list && recorded == CURRENT.old_list -> CURRENT.written = recorded }
#endif
  LEAD(1)
#if EPOCHS > 2
  LEAD(2)
#endif
  :: atomic { epoch < EPOCHS ->
       choose_nodes();
       d_step {
         if
         :: !(chosen & ~recorded) && COUNT(chosen) >= R(recorded) -> fail_over(chosen)
         :: else
         fi;
         chosen = 0
       } }
  od
}

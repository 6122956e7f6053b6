/* Model of renames (decision 0024) on three members. Each name has its own change log, and the streams of different
 * names are not ordered. The primary runs a short script of commits and renames, and may fail after any step.
 *
 * Each step is atomic and durable. epochs.pml checks the promises, so an election here stops the old primary at once.
 * A candidate may fail during its catch-up. A replica may receive any later state of a name, which covers both
 * change sets and snapshots that were taken earlier.
 *
 * Properties:
 *   - A node that has had a database has it under some name, unless a rename replaced it or a failover lost it.
 *   - An epoch begins with every acknowledged commit, and with each database under one name only.
 *   - That name is the target of the database's last acknowledged rename, or of a later one.
 *   - Snapshots alone can bring every replica and every candidate up to date.
 *
 * -DASYNC models `sync: async`. A database must then survive if a member that answers the candidate has had it.
 * -DSCRIPT=... selects the script, and -DEPOCHS=3 adds a second failover.
 * -DBROKEN_... omits one rule. The search must then find a violation.
 *
 * The design has two limits. Each option removes the exception for one, so that the search finds it:
 * -DSTRICT_CYCLE  A node lacks one database while it receives a cycle of snapshots. An asynchronous failover can
 *                 then lose that database.
 * -DSTRICT_ONCE   A dropped rename can leave the database under both names: after an asynchronous failover, or after
 *                 a second failover while a node was undoing that rename. */
#ifndef EPOCHS
#define EPOCHS 2
#endif
#define N 3
#define NAMES 3
#define DATABASES 4
#define RENAMES 4
#define TXIDS 8

/* At first, the names A and B hold the databases 1 and 2. A commit to an unused name creates a database. */
#define A 0
#define B 1
#define C 2
#define MOVE(from, to) (16 + (from) * 4 + (to))
#define WRITE(name) MOVE(name, name)
#define STEPS(s0, s1, s2, s3) ((s0) | ((s1) << 5) | ((s2) << 10) | ((s3) << 15))
#define SINGLE STEPS(WRITE(A), MOVE(A, C), 0, 0)
#define REPLACE STEPS(WRITE(C), MOVE(C, A), WRITE(A), 0)
#define CHAIN STEPS(WRITE(A), MOVE(A, C), MOVE(C, B), WRITE(B))
#define ROTATION STEPS(WRITE(B), MOVE(B, C), MOVE(A, B), WRITE(A))
#define REUSE STEPS(WRITE(A), MOVE(A, C), WRITE(A), MOVE(A, B))
#define SWAP STEPS(WRITE(A), MOVE(A, C), MOVE(B, A), MOVE(C, B))
#ifndef SCRIPT
#define SCRIPT SINGLE
#endif
#define OPERATION ((SCRIPT >> (5 * done)) & 31)
#define SOURCE ((OPERATION >> 2) & 3)
#define TARGET (OPERATION & 3)

/* The state of a name. Its content is a database's identity (0: deleted) and the number of its last commit. */
#define STATE(txid, epoch, content) ((txid) | ((epoch) << 3) | ((content) << 5))
#define TXID(s) ((s) & 7)
#define EPOCH(s) (((s) >> 3) & 3)
#define CONTENT(s) ((s) >> 5)
#define IDENTITY(s) (((s) >> 5) & 7)
#define COMMIT(s) ((s) >> 8)

#define BIT(i) (1 << (i))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define EACH(i, count) i = 0; do :: i >= (count) -> break :: else ->
#define NEXT(i) ; i++ od; skip
#define WHEN(condition) if :: (condition) ->
#define END :: else fi

/* Durable state of each node. */
short copies[N * NAMES];
byte adopted[N];
byte listed[N];  /* bit set of the renames in its manifest */
byte version[N]; /* of its manifest: 8 * epoch + sequence number */
#define COPY(x, name) copies[(x) * NAMES + (name)]

/* All renames so far, oldest first. */
byte renames;
byte from[RENAMES];
byte to[RENAMES];
byte last[RENAMES];
short first[RENAMES];
#define IS_LISTED(x, r) (listed[x] & BIT(r))
#define INCLUDES(s, r) (EPOCH(s) >= EPOCH(first[r]) && TXID(s) >= TXID(first[r]))
#define HAS_TARGET(x, r) INCLUDES(COPY(x, to[r]), r)
#define HAS_SOURCE(x, r) (TXID(COPY(x, from[r])) == last[r] && CONTENT(COPY(x, from[r])) == CONTENT(first[r]))
#define DELETION(r) STATE(last[r] + 1, EPOCH(first[r]), 0)

/* The primary or candidate of the newest epoch. */
mtype = { catching_up, leading, rebasing, deleting }; /* the last two are the steps of a rename */
mtype phase = leading;
byte primary;
byte epoch = 1;
byte current;             /* bit set of the renames in force */
byte done;                /* number of operations of the script */
short newest[NAMES];      /* the primary's state, or the one that the candidate has chosen */
short log[NAMES * TXIDS]; /* the states that lead to it; 0: none has this TXID */
byte start[NAMES];        /* the TXID when the epoch began */
#define IS_CURRENT(r) (current & BIT(r))
#define LOG(name, txid) log[(name) * TXIDS + (txid)]
#define DIVERGED(x, name) (LOG(name, TXID(COPY(x, name))) != COPY(x, name))
#define REACHED(x, name, txid) (!DIVERGED(x, name) && TXID(COPY(x, name)) >= (txid))
#define IN_EPOCH(x, name) REACHED(x, name, start[name])

/* The primary and one replica are a quorum. */
#define COUNTS(x) ((x) != primary && adopted[x] == epoch)
#define QUORUM(has, a, b) ((COUNTS(0) && has(0, a, b)) || (COUNTS(1) && has(1, a, b)) || (COUNTS(2) && has(2, a, b)))
#define HAS_MANIFEST(x, r, unused) IS_LISTED(x, r)

/* Global history. */
byte databases = 2;
byte replaced[RENAMES];     /* the database that the rename replaced */
byte had[N];                /* bit set of the databases that the node must have */
byte required;              /* bit set of the databases that the next epoch must begin with */
byte exposed;               /* bit set of the databases that a failover has lost, or may lose because of a cycle */
byte acked[DATABASES + 1];  /* the database's last acknowledged commit */
byte acked_renames;         /* bit set */

/* The arguments of the current step. */
byte node, name, choice;

hidden byte i, j, k, r, count, place, held, stuck, dropped, excused, rank, best_rank;
hidden short state;

#define HOLDINGS(x) ((BIT(IDENTITY(COPY(x, A))) | BIT(IDENTITY(COPY(x, B))) | BIT(IDENTITY(COPY(x, C)))) & ~1)
#define KEPT (BIT(IDENTITY(newest[A])) | BIT(IDENTITY(newest[B])) | BIT(IDENTITY(newest[C])))
#define REPLACED (BIT(replaced[0]) | BIT(replaced[1]) | BIT(replaced[2]) | BIT(replaced[3]))

inline store(x, n, s) {
  COPY(x, n) = s;
  assert(!(had[x] & ~HOLDINGS(x) & ~REPLACED & KEPT));
  had[x] = HOLDINGS(x)
}

inline append(n, s) {
  state = s;
  assert(TXID(state) > TXID(newest[n]));
  store(primary, n, state); newest[n] = state; LOG(n, TXID(state)) = state
}

#ifdef BROKEN_MANIFEST_WAIT
#define MANIFEST_IS_SAFE true
#else
#define MANIFEST_IS_SAFE QUORUM(HAS_MANIFEST, r, 0)
#endif

/* The primary acknowledges the commits and renames of its epoch that a quorum has. */
inline acknowledge() {
#ifndef ASYNC
  EACH(i, NAMES)
    EACH(j, TXIDS)
      state = LOG(i, j);
      WHEN(IDENTITY(state) && EPOCH(state) == epoch && QUORUM(REACHED, i, j))
        acked[IDENTITY(state)] = MAX(acked[IDENTITY(state)], COMMIT(state));
        required = required | BIT(IDENTITY(state))
      END
    NEXT(j)
  NEXT(i);
  EACH(r, renames)
    WHEN(EPOCH(first[r]) == epoch && QUORUM(REACHED, from[r], last[r]) && MANIFEST_IS_SAFE)
      acked_renames = acked_renames | BIT(r)
    END
  NEXT(r);
#endif
  skip
}

#if defined(BROKEN_HOLD_BACK)
#define HOLDS_BACK false
#elif defined(BROKEN_HOLD_BACK_WITHOUT_COPY)
#define HOLDS_BACK (phase == catching_up || (had[node] & BIT(IDENTITY(first[r]))))
#else
#define HOLDS_BACK true
#endif
#define FREE 0
#define MAY_GO_FIRST 1 /* held back, but it may begin a cycle of snapshots */
#define HELD 2

/* Sets `held` to whether `node` may receive the state `s` of name `n` (I17). */
inline hold_back(n, s) {
  held = FREE;
  EACH(r, renames)
    WHEN(IS_CURRENT(r) && from[r] == n && TXID(s) > last[r] && !HAS_TARGET(node, r) && HOLDS_BACK)
      /* If the target was renamed again, that rename has waited for a quorum to have the target. */
      place = HELD;
      EACH(k, renames)
        WHEN(k > r && IS_CURRENT(k) && from[k] == to[r]) place = MAY_GO_FIRST END
      NEXT(k);
#ifdef BROKEN_CYCLE_ORDER
      place = MAY_GO_FIRST;
#endif
      held = MAX(held, place)
    END
  NEXT(r);
#ifndef BROKEN_UNDO_ORDER
  /* The node has the database under another name than the primary, and no listed rename explains that. It keeps
   * its copy until it has the other name. */
  EACH(k, NAMES)
    WHEN(k != n && (DIVERGED(node, n) || held == FREE) && IDENTITY(COPY(node, n)) && IDENTITY(COPY(node, n)) == IDENTITY(newest[k]) &&
         !(IN_EPOCH(node, k) && IDENTITY(COPY(node, k)) == IDENTITY(newest[k])))
      held = MAX(held, MAY_GO_FIRST)
    END
  NEXT(k);
#endif
  skip
}

/* `node` receives the newest state of `name`. If all snapshots wait for each other, one goes first. */
inline snapshot() {
  stuck = HELD;
  EACH(i, NAMES)
    WHEN(COPY(node, i) != newest[i]) hold_back(i, newest[i]); stuck = (held < stuck -> held : stuck) END
  NEXT(i);
  assert(stuck != HELD);
  hold_back(name, newest[name]);
  WHEN(held == stuck)
#ifndef STRICT_CYCLE
    WHEN(held == MAY_GO_FIRST)
      had[node] = had[node] & ~BIT(IDENTITY(COPY(node, name)));
#ifdef ASYNC
      exposed = exposed | HOLDINGS(primary) | HOLDINGS(node)
#endif
    END;
#endif
    store(node, name, newest[name])
  END
}

/* The manifest precedes later content. Sets `held` if `node` lacks a rename that led to the state `s` of `n`. */
inline await_manifest(n, s) {
  held = (version[node] / 8 == epoch -> FREE : HELD);
  EACH(r, renames)
    WHEN(IS_CURRENT(r) && !IS_LISTED(node, r) &&
         ((from[r] == n && TXID(s) > last[r]) || (to[r] == n && INCLUDES(s, r))))
      held = HELD
    END
  NEXT(r)
}

/* `name` becomes the candidate, and `node` answers it. If `choice` is set, the third member answers too. */
#define ANSWERS(x) ((x) == name || (x) == node || choice)
#define ADOPTED(x) (ANSWERS(x) -> adopted[x] : 0)
#define LAST_ADOPTED MAX(ADOPTED(0), MAX(ADOPTED(1), ADOPTED(2)))
inline elect() {
  primary = name; epoch++; phase = catching_up;
  EACH(i, N)
    WHEN(ANSWERS(i) && version[i] > version[primary]) version[primary] = version[i]; listed[primary] = listed[i] END;
#ifdef ASYNC
    WHEN(i == 0) required = 0 END;
    WHEN(ANSWERS(i)) required = required | had[i] END
#endif
  NEXT(i);
  current = listed[primary];
  EACH(j, NAMES)
    best_rank = 0;
    EACH(i, N)
      rank = 8 * MAX(adopted[i], EPOCH(COPY(i, j))) + TXID(COPY(i, j));
      WHEN(ANSWERS(i) && rank > best_rank) best_rank = rank; newest[j] = COPY(i, j) END
    NEXT(i);
    start[j] = TXID(newest[j]);
    stuck = (LOG(j, start[j]) != newest[j]);
    EACH(i, TXIDS)
      WHEN(i > start[j] || stuck) LOG(j, i) = 0 END
    NEXT(i);
    LOG(j, start[j]) = newest[j]
  NEXT(j)
}

#ifdef BROKEN_COMPLETION_AFTER_DROP
#define FOLLOWS_DROPPED false
#else
#define FOLLOWS_DROPPED (dropped & (BIT(from[r]) | BIT(to[r])))
#endif

/* The candidate completes the listed renames that it can, and drops the others. */
inline complete() {
  dropped = 0; /* bit set of the sources of dropped renames */
  EACH(r, renames)
    if
    :: !IS_CURRENT(r) || TXID(newest[from[r]]) > last[r]
#ifndef BROKEN_COMPLETION
    :: IS_CURRENT(r) && TXID(newest[from[r]]) <= last[r] && !FOLLOWS_DROPPED &&
       (HAS_SOURCE(primary, r) || HAS_TARGET(primary, r)) ->
       WHEN(!HAS_TARGET(primary, r)) append(to[r], first[r]) END;
       append(from[r], DELETION(r))
#endif
    :: else -> current = current & ~BIT(r); dropped = dropped | BIT(from[r])
    fi
  NEXT(r);
  /* After a cycle, the source can be ahead without the target, unless a later rename has just supplied it. */
  EACH(r, renames)
    WHEN(!HAS_TARGET(primary, r)) current = current & ~BIT(r) END
  NEXT(r)
}

#if defined(STRICT_ONCE)
#define MAY_DUPLICATE false
#elif defined(ASYNC)
#define MAY_DUPLICATE dropped
#else
#define MAY_DUPLICATE (dropped && epoch > 2)
#endif

/* Asserts that the epoch begins with database `i` as the properties require. */
inline check_database() {
  excused = exposed & BIT(i); dropped = 0;
  place = BIT(A) | BIT(B) | BIT(C); /* the names that it may have */
  EACH(r, renames)
    WHEN(replaced[r] == i && HAS_TARGET(primary, r)) excused = 1 END;
    WHEN(IDENTITY(first[r]) == i)
      place = (acked_renames & BIT(r) -> 0 : place) | BIT(to[r]);
      dropped = dropped || !IS_CURRENT(r)
    END
  NEXT(r);
  count = 0;
  EACH(j, NAMES)
    WHEN(IDENTITY(newest[j]) == i)
      count++;
      assert((place & BIT(j)) && COMMIT(newest[j]) >= acked[i])
    END
  NEXT(j);
  assert(count > 0 || excused || !(required & BIT(i)));
  assert(count < 2 || MAY_DUPLICATE);
  WHEN(count == 0) exposed = exposed | BIT(i) END
}

inline lead() {
  complete();
  EACH(i, DATABASES + 1)
    WHEN(i > 0) check_database() END
  NEXT(i);
  EACH(j, NAMES) start[j] = TXID(newest[j]) NEXT(j);
  listed[primary] = current; version[primary] = 8 * epoch;
  adopted[primary] = epoch; phase = leading
}

#ifdef ASYNC
#define WRITABLE true
/* One answer is from a member that is in sync. */
#define MAY_LEAD (LAST_ADOPTED == MAX(adopted[0], MAX(adopted[1], adopted[2])))
#else
#define WRITABLE (COUNTS(0) || COUNTS(1) || COUNTS(2))
#define MAY_LEAD (node != name || choice)
#endif
#if defined(ASYNC) || defined(BROKEN_SOURCE_WAIT)
#define SOURCE_IS_SAFE true
#else
#define SOURCE_IS_SAFE QUORUM(REACHED, SOURCE, TXID(newest[SOURCE]))
#endif
#define READY (phase == leading && OPERATION && WRITABLE)
#define CAUGHT_UP(x) (COPY(x, A) == newest[A] && COPY(x, B) == newest[B] && COPY(x, C) == newest[C])

#define PICK3(v) if :: v = 0 :: v = 1 :: v = 2 fi
#define PICK_REPLICA if :: node = (primary + 1) % N :: node = (primary + 2) % N fi
#define FORGET node = 0; name = 0; choice = 0

init {
  d_step {
    newest[A] = STATE(1, 1, 1); newest[B] = STATE(1, 1, 2); LOG(A, 1) = newest[A]; LOG(B, 1) = newest[B];
    required = BIT(1) | BIT(2);
    EACH(i, N)
      store(i, A, newest[A]); store(i, B, newest[B]); adopted[i] = 1; version[i] = 8
    NEXT(i)
  }
end:
  do
  /* The primary runs the script. It skips a rename whose source a failover has lost. */
  :: d_step { READY && SOURCE == TARGET ->
       i = IDENTITY(newest[TARGET]);
       WHEN(!i) databases++; i = databases END;
       append(TARGET, STATE(TXID(newest[TARGET]) + 1, epoch, i | ((done + 1) << 3)));
       done++ }
  :: d_step { READY && SOURCE != TARGET && !IDENTITY(newest[SOURCE]) -> done++ }
  :: d_step { READY && SOURCE != TARGET && IDENTITY(newest[SOURCE]) && SOURCE_IS_SAFE ->
       r = renames; renames++;
       from[r] = SOURCE; to[r] = TARGET; last[r] = TXID(newest[SOURCE]); replaced[r] = IDENTITY(newest[TARGET]);
       first[r] = STATE(MAX(last[r], TXID(newest[TARGET]) + 1), epoch, CONTENT(newest[SOURCE]));
       current = current | BIT(r); listed[primary] = current; version[primary]++;
       done++; phase = rebasing }
  :: d_step { phase == rebasing -> r = renames - 1; append(to[r], first[r]); phase = deleting }
  :: d_step { phase == deleting -> r = renames - 1; append(from[r], DELETION(r)); phase = leading; acknowledge() }

  /* A replica receives the manifest, or adopts the epoch. */
  :: atomic { phase != catching_up -> PICK_REPLICA;
       d_step {
         listed[node] = current; version[node] = version[primary];
         acknowledge(); FORGET } }
  :: atomic { phase != catching_up && epoch > 1 -> PICK_REPLICA;
       d_step {
         WHEN(version[node] / 8 == epoch && IN_EPOCH(node, A) && IN_EPOCH(node, B) && IN_EPOCH(node, C))
           adopted[node] = epoch; acknowledge()
         END;
         FORGET } }
  /* It receives a snapshot of the newest state. */
  :: atomic { phase != catching_up -> PICK_REPLICA; PICK3(name);
       d_step {
         WHEN(version[node] == version[primary] && COPY(node, name) != newest[name]) snapshot(); acknowledge() END;
         FORGET } }
  /* It receives one of the next three TXIDs. */
  :: atomic { phase != catching_up -> PICK_REPLICA; PICK3(name); PICK3(choice);
       d_step {
         j = TXID(COPY(node, name)) + 1 + choice;
         WHEN(j < TXIDS && !DIVERGED(node, name) && LOG(name, j))
           state = LOG(name, j);
           await_manifest(name, state);
           WHEN(held == FREE) hold_back(name, state) END;
           WHEN(held == FREE) store(node, name, state); acknowledge() END
         END;
         FORGET } }
  /* It receives a Rename frame and logs the target. The deletion of the source is a later step. */
  :: atomic { phase != catching_up && renames > 0 -> PICK_REPLICA; PICK3(choice);
       d_step {
         WHEN(version[node] / 8 == epoch && IS_LISTED(node, choice) && HAS_SOURCE(node, choice) && !HAS_TARGET(node, choice))
           hold_back(to[choice], first[choice]);
#ifdef BROKEN_HOLD_BACK_OF_FRAME
           held = FREE;
#endif
           WHEN(held == FREE) store(node, to[choice], first[choice]); acknowledge() END
         END;
         FORGET } }

  /* An election. */
  :: atomic { epoch < EPOCHS -> PICK3(name); PICK3(node); if :: choice = 0 :: node == name -> choice = 1 fi;
       d_step { WHEN(MAY_LEAD) elect() END; FORGET } }
  :: atomic { phase == catching_up -> PICK3(name);
       d_step { node = primary; WHEN(COPY(node, name) != newest[name]) snapshot() END; FORGET } }
  :: d_step { phase == catching_up && CAUGHT_UP(primary) -> lead() }
  od
}

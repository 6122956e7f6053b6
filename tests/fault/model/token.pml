/* Model of the write token of one database (decision 0023). A primary and two replicas each have a client
 * that increments a counter. All increments at one position produce the same change set, so a position does
 * not identify its writer.
 *
 * Each replica has one ordered connection. Either end may close it first, and the other end notices later.
 * The model has no clocks, and its log survives a change of primary: epochs.pml checks that part. Every
 * commit needs a quorum of two nodes, and one replica may stay away for ever.
 *
 * Properties:
 *   - Each commit directly follows the snapshot that its client read, so the history is serial.
 *   - A COMMIT that succeeds is in the log, and no other COMMIT succeeds for the same change set.
 *   - Without a lost connection, no COMMIT fails and SQLite repeats a lock request at most once. A handoff
 *     does not count as a lost connection.
 *   - In a final state, every client of a reachable node has finished, and its node shows the whole log.
 *
 * -DBROKEN_... omits one rule. The search must then find a violation. */
#ifndef TRANSACTIONS
#define TRANSACTIONS 2 /* per replica; the primary's client has one */
#endif
#ifndef FAULTS
#define FAULTS 1
#endif
#define PRIMARY 2 /* the replicas are 0 and 1 */
#define NOBODY 3

mtype = { Request, Commit, Release, Grant, Recall, Committed };
mtype = { absent, requested, held, recalled };
mtype = { idle, locking, writing, committing };

chan to_primary[2] = [3] of { mtype, byte };
chan to_replica[2] = [3] of { mtype, byte };

/* The primary. */
byte length;                       /* of the log */
byte writer[2 * TRANSACTIONS + 2]; /* by TXID; reset to NOBODY when its COMMIT succeeds */
byte holder = NOBODY;
bit recall_sent;
chan waiters = [3] of { byte };
byte unconfirmed; /* TXID of the holder's commit that waits for a quorum, or 0 */
bit serves[2] = 1; /* the primary's end of each connection is open */
mtype = { before_handoff, draining, after_handoff };
mtype handoff = before_handoff;

/* The replicas. */
bit connected[2] = 1;
bit gone[2];
mtype token[2] = absent;
byte granted_at[2]; /* the position in the Grant */
bit used[2];        /* a transaction has begun since the Grant */
byte logged[2];
byte visible[2];

/* The clients. */
mtype client[3] = idle;
byte snapshot[3];
byte finished[3];
bit retried[2];

byte faults;

#define HAS_QUORUM(txid) (logged[0] >= (txid) || logged[1] >= (txid))
#define HAS_TOKEN(n) (token[n] == held || token[n] == recalled)
#define HOLDS_LOCK(n) (client[n] == writing || client[n] == committing)

inline append(n, after) {
  assert(after == length && holder == n);
  length++;
  writer[length] = n
}

inline acknowledge(n) {
  assert(writer[snapshot[n] + 1] == n && snapshot[n] < length);
  writer[snapshot[n] + 1] = NOBODY
}

inline take_token_back() {
  holder = NOBODY; recall_sent = 0; unconfirmed = 0
}

/* The replica takes SQLite's lock back, and publishes a logged commit if its client did not. */
inline unlock(n) {
  client[n] = idle; snapshot[n] = 0; retried[n] = 0; finished[n]++; visible[n] = logged[n]
}

inline fail_commit(n) {
  assert(faults > 0);
  unlock(n)
}

/* A token and a place in the queue end with their connection. */
inline close_at_primary(n) {
  serves[n] = 0;
  if
  :: waiters??[eval(n)] -> waiters??eval(n)
  :: else
  fi;
  if
  :: holder == n -> take_token_back()
  :: else
  fi
}

inline close_at_replica(n) {
  connected[n] = 0; token[n] = absent; granted_at[n] = 0; used[n] = 0;
#ifndef BROKEN_SUCCESS_BY_POSITION
  if
  :: client[n] == committing -> fail_commit(n)
  :: else
  fi
#endif
}

inline discard(channel) {
  do
  :: nempty(channel) -> channel?_,_
  :: empty(channel) -> break
  od
}

#ifdef BROKEN_LOCK_BEFORE_CATCH_UP
#define CAUGHT_UP(n) true
#else
#define CAUGHT_UP(n) (visible[n] >= granted_at[n])
#endif
#ifdef BROKEN_RELEASE_BEFORE_RETRY
#define MAY_RELEASE(n) (!HOLDS_LOCK(n) && (used[n] || retried[n]))
#elif defined(BROKEN_RELEASE_IN_TRANSACTION)
#define MAY_RELEASE(n) (client[n] != committing && used[n])
#else
#define MAY_RELEASE(n) (!HOLDS_LOCK(n) && used[n])
#endif
#ifdef BROKEN_LOG_AFTER_PUBLISH
#define LOGS_OWN_COMMIT(n) false
#else
#define LOGS_OWN_COMMIT(n) (client[n] == committing && logged[n] == snapshot[n])
#endif
#ifdef BROKEN_HANDOFF_WITHOUT_RECALL
#define DRAINED (holder != PRIMARY)
#else
#define DRAINED (holder == NOBODY)
#endif

proctype replica(byte me) {
end:
  do
  /* The client. SQLite takes its snapshot before the lock, and starts again if the snapshot is then old. */
  :: d_step { client[me] == idle && finished[me] < TRANSACTIONS -> snapshot[me] = visible[me]; client[me] = locking }
  :: d_step { client[me] == locking && HAS_TOKEN(me) && CAUGHT_UP(me) && !(token[me] == recalled && used[me]) ->
       if
       :: snapshot[me] == visible[me] -> client[me] = writing; used[me] = 1
       :: else -> assert(!retried[me] || faults > 0); retried[me] = 1; client[me] = idle; snapshot[me] = 0
       fi }
  :: d_step { client[me] == writing -> unlock(me) } /* ROLLBACK, or the client dies */
  :: d_step { client[me] == writing ->
       if
       :: HAS_TOKEN(me) -> to_primary[me]!Commit(snapshot[me]); client[me] = committing
       :: else -> fail_commit(me)
       fi }

  /* The token. */
  :: d_step { client[me] == locking && token[me] == absent && connected[me] ->
       to_primary[me]!Request(0); token[me] = requested }
  :: d_step { (token[me] == recalled && MAY_RELEASE(me)) || (token[me] == held && used[me] && client[me] == idle) ->
       to_primary[me]!Release(0); token[me] = absent; granted_at[me] = 0; used[me] = 0 }
  :: d_step { connected[me] && to_replica[me]?[Grant(_)] ->
       assert(token[me] == requested); to_replica[me]?Grant(granted_at[me]); token[me] = held }
  :: d_step { connected[me] && to_replica[me]?[Recall(_)] ->
       to_replica[me]?Recall(_);
       if
       :: token[me] == held -> token[me] = recalled
       :: else /* it crossed the Release of an idle token */
       fi }
  :: d_step { connected[me] && to_replica[me]?[Committed(_)] && logged[me] > snapshot[me] ->
       to_replica[me]?Committed(_); acknowledge(me); unlock(me) }
#ifdef BROKEN_SUCCESS_BY_POSITION /* the commit outlives its connection, and succeeds when its position arrives */
  :: d_step { client[me] == committing && !HAS_TOKEN(me) && logged[me] > snapshot[me] -> acknowledge(me); unlock(me) }
  :: d_step { client[me] == committing && !HAS_TOKEN(me) -> fail_commit(me) } /* a timeout */
#endif
#ifdef BROKEN_LOG_AFTER_PUBLISH
  :: d_step { connected[me] && to_replica[me]?[Committed(_)] ->
       to_replica[me]?Committed(_); logged[me] = snapshot[me] + 1; acknowledge(me); unlock(me) }
#endif

  /* The replication stream. Apply needs SQLite's lock, unless the client has already written the frames. */
  :: d_step { connected[me] && serves[me] && logged[me] < length && !HOLDS_LOCK(me) -> logged[me]++; visible[me]++ }
  :: d_step { connected[me] && serves[me] && logged[me] < length && LOGS_OWN_COMMIT(me) -> logged[me]++ }

  /* The connection. */
  :: d_step { connected[me] && serves[me] && faults < FAULTS -> faults++; close_at_replica(me) }
  :: d_step { connected[me] && serves[me] && faults < FAULTS -> faults++; close_at_primary(me) }
  :: d_step { connected[me] && !serves[me] -> close_at_replica(me) }
  :: d_step { !connected[me] && serves[me] -> close_at_primary(me) }
  :: d_step { !connected[me] && !serves[me] && !gone[0] && !gone[1] && faults > 0 -> gone[me] = 1 }
  :: d_step { !connected[me] && !serves[me] && !gone[me] ->
       discard(to_primary[me]); discard(to_replica[me]); connected[me] = 1; serves[me] = 1 }
  od
}

#define SERVE(n) \
  :: d_step { serves[n] && to_primary[n]?[Request(_)] -> to_primary[n]?Request(_); waiters!n } \
  :: d_step { serves[n] && to_primary[n]?[Commit(_)] -> \
       to_primary[n]?Commit(after); append(n, after); unconfirmed = length; after = 0 } \
  :: d_step { serves[n] && to_primary[n]?[Release(_)] -> to_primary[n]?Release(_); assert(holder == n); take_token_back() }

proctype primary() {
  byte after;
end:
  do
  /* The primary's own client queues like a replica, and returns the token at its unlock. */
  :: d_step { client[PRIMARY] == idle && !finished[PRIMARY] -> waiters!PRIMARY; client[PRIMARY] = locking }
  :: d_step { client[PRIMARY] == locking && holder == PRIMARY ->
       snapshot[PRIMARY] = length; append(PRIMARY, snapshot[PRIMARY]); client[PRIMARY] = committing }
  :: d_step { client[PRIMARY] == committing && HAS_QUORUM(snapshot[PRIMARY] + 1) ->
       acknowledge(PRIMARY); client[PRIMARY] = idle; snapshot[PRIMARY] = 0; finished[PRIMARY] = 1; take_token_back() }

  SERVE(0)
  SERVE(1)
  :: d_step { holder == NOBODY && len(waiters) > 0 && handoff != draining ->
       waiters?holder;
       if
       :: holder != PRIMARY -> to_replica[holder]!Grant(length)
       :: else
       fi }
  :: d_step { holder < PRIMARY && !recall_sent && (len(waiters) > 0 || handoff == draining) ->
       to_replica[holder]!Recall(0); recall_sent = 1 }
  :: d_step { unconfirmed && HAS_QUORUM(unconfirmed) -> to_replica[holder]!Committed(0); unconfirmed = 0 }

  :: d_step { handoff == before_handoff -> handoff = draining }
  :: d_step { handoff == draining && DRAINED -> close_at_primary(0); close_at_primary(1); handoff = after_handoff }
  od
}

#define SETTLED(n) (gone[n] || (finished[n] == TRANSACTIONS && visible[n] == length))

init {
  atomic { run primary(); run replica(0); run replica(1) }
  timeout -> assert(finished[PRIMARY] && SETTLED(0) && SETTLED(1))
}

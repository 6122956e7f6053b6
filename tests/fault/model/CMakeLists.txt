# Spin checks the election protocol (decision 0009). The finds_ tests remove one rule each and expect a violation.
set(check "${CMAKE_CURRENT_SOURCE_DIR}/check")
function(model_test name)
  sluice_command_test(model.${name} FULL CPU_BOUND TIMEOUT 600 COMMAND ${check} ${ARGN})
endfunction()

sluice_command_test(model.short CPU_BOUND COMMAND ${check} -D EPOCHS=2 -D COMMITS=1)
model_test(quorum)
model_test(async -D ASYNC -D COMMITS=1)
foreach(rule PROMISE ACK_BEFORE_SYNC ADOPT_BEFORE_SYNC LONGEST_LOG)
  string(TOLOWER ${rule} name)
  model_test(finds_${name} --finds -D BROKEN_${rule})
endforeach()
# An early acknowledgement is harmful only if the election also ignores the epoch of a copy's last commit.
model_test(finds_ack_before_adopted --finds -D BROKEN_ACK_BEFORE_ADOPTED -D BROKEN_ONLY_ADOPTED)
model_test(finds_too_few_answers --finds -D R=1)
model_test(finds_only_adopted --finds -D ASYNC -D COMMITS=1 -D BROKEN_ONLY_ADOPTED)
model_test(finds_record_not_claimed --finds -D ASYNC -D COMMITS=1 -D BROKEN_RECORD)
model_test(static -D STATIC -D COMMITS=1)
model_test(finds_static_primary --finds -D STATIC -D COMMITS=1 -D BROKEN_STATIC_PRIMARY)
model_test(restore -D RESTORE -D COMMITS=1)
model_test(finds_counter --finds -D RESTORE -D COMMITS=1 -D BROKEN_COUNTER)
model_test(finds_counter_before_data --finds -D RESTORE -D COMMITS=1 -D BROKEN_COUNTER_BEFORE_DATA)
model_test(backup -D ASYNC -D BACKUP -D COMMITS=1)
# This fault needs two commits. With those, the search of the unbroken model is too large to run here.
model_test(finds_backup_epoch --finds -D ASYNC -D BACKUP -D BROKEN_BACKUP_EPOCH)

# The write token (decision 0023).
model_test(token --model token)
foreach(rule SUCCESS_BY_POSITION LOCK_BEFORE_CATCH_UP RELEASE_BEFORE_RETRY RELEASE_IN_TRANSACTION LOG_AFTER_PUBLISH
             HANDOFF_WITHOUT_RECALL)
  string(TOLOWER ${rule} name)
  model_test(token_finds_${name} --model token --finds -D BROKEN_${rule})
endforeach()

# Renames (decision 0024).
foreach(script SINGLE REPLACE CHAIN ROTATION REUSE SWAP)
  string(TOLOWER ${script} name)
  model_test(renames_${name} --model renames -D SCRIPT=${script} -D EPOCHS=3)
  model_test(renames_${name}_async --model renames -D SCRIPT=${script} -D EPOCHS=3 -D ASYNC)
endforeach()
function(renames_finds name script)
  model_test(renames_finds_${name} --model renames --finds -D SCRIPT=${script} ${ARGN})
endfunction()
renames_finds(hold_back CHAIN -D BROKEN_HOLD_BACK)
renames_finds(hold_back_without_copy REPLACE -D BROKEN_HOLD_BACK_WITHOUT_COPY)
renames_finds(hold_back_of_frame ROTATION -D BROKEN_HOLD_BACK_OF_FRAME)
renames_finds(cycle_order SWAP -D BROKEN_CYCLE_ORDER)
renames_finds(undo_order SINGLE -D BROKEN_UNDO_ORDER)
renames_finds(source_wait CHAIN -D BROKEN_SOURCE_WAIT)
renames_finds(manifest_wait SINGLE -D BROKEN_MANIFEST_WAIT)
renames_finds(completion SINGLE -D BROKEN_COMPLETION)
renames_finds(completion_after_drop ROTATION -D ASYNC -D BROKEN_COMPLETION_AFTER_DROP)
# The two limits of the design.
renames_finds(gap_in_cycle SWAP -D STRICT_CYCLE)
renames_finds(second_copy_after_two_failovers SINGLE -D EPOCHS=3 -D STRICT_ONCE)
renames_finds(second_copy CHAIN -D ASYNC -D STRICT_ONCE)

# Takeover and failsafe (decision 0026).
model_test(lease --model lease)
model_test(lease_async --model lease -D ASYNC)
model_test(lease_join --model lease -D ASYNC -D JOIN)
foreach(rule TAKEOVER_MAJORITY TAKEOVER_SAME_EPOCH TAKEOVER_CONDITION CREATE_CONDITION VOUCH_AFTER_PROMISE
             ACK_AFTER_PROMISE CONFIRMATION_QUORUM)
  string(TOLOWER ${rule} name)
  model_test(lease_finds_${name} --model lease --finds -D BROKEN_${rule})
endforeach()
foreach(rule TAKEOVER_WHEN_ASYNC VOUCHES_OF_MAJORITY RESTART_WAIT TERM_WAIT EXTENSION_FROM_ANSWER
             LAST_PRIMARY_FROM_LINEAGE LAST_PRIMARY_BEFORE_WAIT)
  string(TOLOWER ${rule} name)
  model_test(lease_finds_${name} --model lease --finds -D ASYNC -D BROKEN_${rule})
endforeach()
foreach(rule ONLY_MEMBERS_LEAD JOIN_DURING_EXTENSION)
  string(TOLOWER ${rule} name)
  model_test(lease_finds_${name} --model lease --finds -D ASYNC -D JOIN -D BROKEN_${rule})
endforeach()

# Membership changes (decision 0027).
model_test(members --model members)
model_test(members_fixed --model members -D FIXED)
model_test(members_two_failovers --model members -D N=3 -D EPOCHS=3 -D CHANGES=2)
model_test(members_rules --model members -D N=5 -D RULES -D CHANGES=1)
foreach(rule JOINT_QUORUM OLD_QUORUM WAIT GIVE_UP HOT_RESTART SAVE_ORDER SAME_VERSION ALONE)
  string(TOLOWER ${rule} name)
  model_test(members_finds_${name} --model members --finds -D N=3 -D BROKEN_${rule})
endforeach()
# A switch from W = 2 to a majority lowers R only with five or more members.
set(five_members --model members -D N=5 -D RULES -D EPOCHS=3 -D CHANGES=0)
model_test(members_rules_at_election ${five_members})
model_test(members_finds_rules_at_election ${five_members} --finds -D BROKEN_RULES_AT_ELECTION)

# `sync: backup` with elections (decision 0043).
model_test(fenced_backup --model backup)
foreach(rule CONFIRMATION CONFIRMATION_BEFORE_UPLOAD READ_BEFORE_LEASE GIVE_UP MISSED_EPOCH CONDITIONAL_WRITE CONTINUE_LATER_EPOCH)
  string(TOLOWER ${rule} name)
  model_test(fenced_backup_finds_${name} --model backup --finds -D BROKEN_${rule})
endforeach()

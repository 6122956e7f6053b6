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
model_test(finds_only_adopted --finds -D ASYNC -D BROKEN_ONLY_ADOPTED)
model_test(finds_record_not_claimed --finds -D ASYNC -D BROKEN_RECORD)
model_test(static -D STATIC -D COMMITS=1)
model_test(finds_static_primary --finds -D STATIC -D COMMITS=1 -D BROKEN_STATIC_PRIMARY)
model_test(restore -D RESTORE -D COMMITS=1)
model_test(finds_counter --finds -D RESTORE -D COMMITS=1 -D BROKEN_COUNTER)
model_test(finds_counter_before_data --finds -D RESTORE -D COMMITS=1 -D BROKEN_COUNTER_BEFORE_DATA)
model_test(backup -D ASYNC -D BACKUP -D COMMITS=1)
model_test(finds_backup_epoch --finds -D ASYNC -D BACKUP -D BROKEN_BACKUP_EPOCH)

# The write token (decision 0023).
model_test(token --model token)
foreach(rule SUCCESS_BY_POSITION LOCK_BEFORE_CATCH_UP RELEASE_BEFORE_RETRY RELEASE_IN_TRANSACTION LOG_AFTER_PUBLISH
             HANDOFF_WITHOUT_RECALL)
  string(TOLOWER ${rule} name)
  model_test(token_finds_${name} --model token --finds -D BROKEN_${rule})
endforeach()

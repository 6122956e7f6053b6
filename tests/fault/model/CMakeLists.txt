# The protocol of decision 0009, and that its model notices when a rule is missing.
set(check "${CMAKE_CURRENT_SOURCE_DIR}/check")
add_test(NAME model.quorum COMMAND ${check})
add_test(NAME model.async COMMAND ${check} -D ASYNC -D COMMITS=1)
set(tests model.quorum model.async)
foreach(rule PROMISE ACK_BEFORE_SYNC ADOPT_BEFORE_SYNC LONGEST_LOG)
  string(TOLOWER "model.finds_${rule}" name)
  add_test(NAME ${name} COMMAND ${check} --finds -D BROKEN_${rule})
  list(APPEND tests ${name})
endforeach()
# A copy of which the last commit's epoch is not known (ONLY_ADOPTED) counts too little, unless only those acknowledge who have adopted.
add_test(NAME model.finds_ack_before_adopted COMMAND ${check} --finds -D BROKEN_ACK_BEFORE_ADOPTED -D BROKEN_ONLY_ADOPTED)
add_test(NAME model.finds_too_few_answers COMMAND ${check} --finds -D R=1)
add_test(NAME model.finds_only_adopted COMMAND ${check} --finds -D ASYNC -D BROKEN_ONLY_ADOPTED)
add_test(NAME model.finds_record_not_claimed COMMAND ${check} --finds -D ASYNC -D BROKEN_RECORD)
set_tests_properties(${tests} model.finds_ack_before_adopted model.finds_too_few_answers model.finds_only_adopted model.finds_record_not_claimed
                     PROPERTIES LABELS "model;release-only" TIMEOUT 600)

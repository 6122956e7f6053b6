sluice_test(released_messages_test SOURCES released_messages_test.cc LIBS sluice_server)
target_compile_definitions(released_messages_test PRIVATE SLUICE_MESSAGES="${CMAKE_SOURCE_DIR}/tests/golden/0.1/messages.txt")

sluice_test(net_test SOURCES http_client_test.cc http_server_test.cc message_parser_test.cc url_test.cc LIBS sluice_net)

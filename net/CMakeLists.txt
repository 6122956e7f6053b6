# URLs, TLS, byte streams, the HTTP client, server and proxy, and the clients of object stores. No public header exposes Asio, Beast or libcurl.
# The server is SEPARATE because Beast makes it the slowest file to compile.
sluice_library(sluice_net SEPARATE http_server.cc)
target_link_libraries(sluice_net PUBLIC sluice_base PRIVATE Boost::json Boost::url CURL::libcurl OpenSSL::SSL)
if(SLUICE_FUZZ)
  # clang 14 cannot compile coroutines with this check.
  target_compile_options(sluice_net PRIVATE -fno-sanitize=function)
  set_source_files_properties(http_server.cc PROPERTIES COMPILE_OPTIONS -O0 SKIP_PRECOMPILE_HEADERS ON)
endif()

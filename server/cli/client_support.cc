#include "server/cli/client_support.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cctype>
#include <cstdlib>

#include "base/fd.h"
#include "base/os.h"

namespace sluice::server {

void add_node_options(CLI::App* command, NodeArguments& arguments) {
  command->add_option("--url", arguments.url, "the node's URL")
      ->envname("SLUICE_URL")
      ->default_str("http://127.0.0.1:20202")
      ->default_val("http://127.0.0.1:20202");
  command->add_option("--token-file", arguments.token_file, "file with the node's token")
      ->envname("SLUICE_TOKEN_FILE");
}

Result<ApiClient> make_client(const NodeArguments& arguments) {
  ApiClientOptions options;
  options.url = arguments.url;
  options.probe_timeout_ms = 10'000;
  if (!arguments.token_file.empty()) {
    TRY_ASSIGN(const Bytes content, read_file(real_file_system(), arguments.token_file, 4096));
    options.token = as_text(content);
    while (!options.token.empty() && std::isspace(static_cast<unsigned char>(options.token.back())) != 0)
      options.token.pop_back();
  }
  return ApiClient(std::move(options));
}

Result<void> write_new_file(const std::string& path, bool force,
                            const std::function<Result<void>(int fd)>& write) {
  struct stat old {};
  const bool exists = ::stat(path.c_str(), &old) == 0;
  if (exists && !S_ISREG(old.st_mode))
    return make_error(Errc::invalid_argument, path + " is not a regular file; choose another output path");
  if (exists && !force) return make_error(Errc::exists, path + " exists; overwrite it with --force");
  std::string temporary = path + ".XXXXXX";
  const UniqueFd file(::mkostemp(temporary.data(), O_CLOEXEC));
  if (!file) return errno_error("create " + temporary, errno);
  const auto finish = [&]() -> Result<void> {
    TRY(write(file.get()));
    if (::fsync(file.get()) != 0) return errno_error("write " + temporary, errno);
    TRY(real_file_system().rename(temporary, path));
    return real_file_system().sync_directory(parent_directory(path));
  };
  const Result<void> result = finish();
  if (result.has_error()) ::unlink(temporary.c_str());
  return result;
}

void when_selected(CLI::App* command, std::function<void()> then) {
  command->callback(std::move(then));
}

int report_failure(const Error& error) {
  print_error(error.message);
  return error.code == Errc::unavailable ? kExitUnreachable : kExitFailure;
}

}  // namespace sluice::server

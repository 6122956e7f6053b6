// What the subcommands that talk to a running node share.
#pragma once

#include <exception>
#include <functional>
#include <memory>
#include <string>
#include <type_traits>

#include "server/cli/commands.h"
#include "server/cli/http_client.h"

namespace sluice::server {

struct NodeArguments {
  std::string url;
  std::string token_file;
};

/// --url and --token-file.
void add_node_options(CLI::App* command, NodeArguments& arguments);
Result<HttpClient> make_client(const NodeArguments& arguments);

/// OUT appears whole or not at all: `write` fills a temporary file beside it, which is synced and renamed.
/// Errc::exists unless `force`.
Result<void> write_new_file(const std::string& path, bool force,
                            const std::function<Result<void>(int fd)>& write);

int report_failure(const Error& error);

/// Called when the command line has `command`.
void when_selected(CLI::App* command, std::function<void()> then);

/// Has `run(arguments)`, a Result<void>, Result<bool> or Result<int> (an exit code), be what the program does
/// when `command` was given.
template <class Arguments, class F>
void on_selected(CLI::App* command, std::shared_ptr<Arguments> arguments, Command& selected, F run) {
  when_selected(command, [arguments, &selected, run] {
    selected = [arguments, run]() -> int {
      try {
        const auto result = run(*arguments);
        if (result.has_error()) return report_failure(result.error());
        if constexpr (std::is_same_v<decltype(result), const Result<bool>>)
          return *result ? kExitOk : kExitFailure;
        if constexpr (std::is_same_v<decltype(result), const Result<int>>) return *result;
        return kExitOk;
      } catch (const std::exception& e) {  // JSON that is not what a node sends
        return report_failure(
            make_error(Errc::protocol, std::string("the node's answer is not understood: ") + e.what()));
      }
    };
  });
}

}  // namespace sluice::server

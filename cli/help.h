// The layout of --help and --help-all, and suggestions for mistyped words.
#pragma once

#include <string>

namespace CLI {
class App;
}

namespace sluice::cli {

/// Call on the root before adding commands, which inherit the layout. --help shows a command's examples and
/// the options of CLI11's default group, and --help-all adds the other groups. No line exceeds 100 columns.
/// deploy/package/generate_help parses the output.
void set_up_help(CLI::App& root);

/// Prints the cause of a failed parse to standard error. `message` is CLI11's description of it.
void report_usage_error(const CLI::App& root, const std::string& message);

}  // namespace sluice::cli

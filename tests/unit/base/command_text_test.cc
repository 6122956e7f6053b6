#include "base/command_text.h"

#include <gtest/gtest.h>

#include "base/subprocess.h"
#include "base/utf8.h"

namespace sluice {
namespace {

TEST(CommandText, AShellReadsEachWordBack) {
  std::vector<std::string> names{
      "",   "my notes;echo x;.db", "$(echo x)", "`echo x`",     "it's", "a\\'b", "~",
      "=a", "a\xe2\x80\xae\x37",   "{a,b}",     "Vorräte  neu", "{}",   "\n1"};
  for (int byte = 1; byte < 256; ++byte) names.push_back(std::string(1, static_cast<char>(byte)) + "1");
  const std::string command = shell_command("printf {} {}", "<%s>", names);
  EXPECT_EQ(printable(command), command);
  EXPECT_EQ(command.find('`'), std::string::npos);
  const auto outcome =
      run_process({.argv = {"bash", "-c", command + " >&2"}, .descriptors = {}}, std::chrono::seconds(30));
  EXPECT_EQ(outcome.value().message, fmt::format("<{}>", fmt::join(names, "><")));
}

TEST(CommandText, QuotesOnlyWhatNeedsIt) {
  EXPECT_EQ(cited_command("chown --from={} {}: {}", 33, "www-data", "/srv/my app"),
            "`chown --from=33 www-data: '/srv/my app'`");
  EXPECT_EQ(shell_command("sluice undo {}", "2026-12-24T10:00:00.250Z"),
            "sluice undo 2026-12-24T10:00:00.250Z");
  EXPECT_EQ(repeated_option("--settings", {"/etc/a", "/etc/b c"}), "--settings /etc/a --settings '/etc/b c'");
}

TEST(CommandText, AnOperandNeverBecomesAnOption) {
  EXPECT_EQ(shell_command("sluice repair diverged show {} {}", "--force", 7),
            "sluice repair diverged show -- --force 7");
  EXPECT_EQ(shell_command("sluice cluster init {} --health-check PATH", "-x"),
            "sluice cluster init --health-check PATH -- -x");
  EXPECT_EQ(shell_command("sluice undo --instance {} update", "-x"), "sluice undo --instance -x update");
}

}  // namespace
}  // namespace sluice

#include "config/dotenv.h"

#include <fmt/format.h>
#include <gmock/gmock.h>

namespace sluice {
namespace {

/// The last variable, or the error.
std::string last_of(const std::string& text, Dollar dollar = Dollar::expands) {
  const auto variables = parse_dotenv(text, dollar);
  return variables.has_value() ? variables->back() : variables.error().message;
}

TEST(Dotenv, MeansWhatItMeansToCompose) {
  for (const auto& [line, value] : std::initializer_list<std::pair<std::string, std::string>>{
           {R"(V="k3y" # do not change)", "k3y"},
           {"V=false # only in development", "false"},
           {R"(V="{\"a\": 1}")", R"({"a": 1})"},
           {"V=a#b", "a#b"},
           {"V=#fff", "#fff"},
           {"  export  V = a b \t", "a b"},
           {"V: a", "a"},
           {"V=", ""},
           {R"(V=a\n"b")", R"(a\n"b")"},
           {R"(V='$HOST \n\\ # it\'s')", R"($HOST \n\\ # it's)"},
           {R"(V="a\tb\\n\q\$HOST")", "a\tb\\n\\q$HOST"},
           {"V=\"a\n# b\"", "a\n# b"},
           {"V=$$2y$$10$ $1", "$2y$10$ $1"},
           {R"(V="$MY_HOST:${MY_HOST}x")", "db:dbx"},
           {"V=${NONE:-$MY_HOST}${EMPTY:-b}${EMPTY-c}${MY_HOST:+d}${NONE+e}${MY_HOST:?f}", "dbbddb"}})
    EXPECT_EQ(last_of("# it's\nMY_HOST=db\n\nEMPTY=\n" + line + "\n"), "V=" + value) << line;
}

TEST(Dotenv, RefusesByLineWithoutShowingTheValue) {
  for (const char* line :
       {"V", "=secret", "A B=secret", "V='secret", "V=\"secret\\\"", "V='a'secret", "V= # secret",
        "V=pa$secret", "V=${secret", "V=${A:?secret}", "V=${A:-${secret}}", "V=${A/secret}", "V=secret\rW=b",
        "V=secret\xe4", R"(V="\0123secret")", "V=${PATH:-secret}", "V=secret\u00a0"})
    EXPECT_THAT(last_of(std::string("M='a\nb'\n") + line + "\n"),
                testing::AllOf(testing::StartsWith("3: "), testing::Not(testing::HasSubstr("secret"))))
        << line;
}

TEST(Dotenv, LimitsTheGrowthOfValues) {
  std::string text = "GROWS=x\n";
  for (int i = 0; i < 60; ++i) text += "GROWS=$GROWS$GROWS\n";
  EXPECT_EQ(last_of(text), "19: the value is too long for a variable");
}

TEST(Dotenv, CredentialsKeepTheirDollarSigns) {
  EXPECT_EQ(last_of("V=pa$$w$ord", Dollar::is_text), "V=pa$$w$ord");
  EXPECT_EQ(last_of("V=\"pa$$w$ord\"", Dollar::is_text), "V=pa$$w$ord");
  for (const char* line : {"V=${A}", "V=\"${A}\""})
    EXPECT_THAT(last_of(line, Dollar::is_text), testing::StartsWith("1: "));
}

TEST(Dotenv, ReadsWhatItWrites) {
  EXPECT_EQ(dotenv_line("KEY=ab/c+d="), "KEY=ab/c+d=\n");
  for (const std::string value : {"", " a #b ", "'a'", "\"a\"", "$a${b}$$", "a\\", "\\n\\$", "a\r\nb", "ä"})
    for (const Dollar dollar : {Dollar::expands, Dollar::is_text})
      EXPECT_EQ(last_of(dotenv_line("V=" + value), dollar), "V=" + value);
}

}  // namespace
}  // namespace sluice

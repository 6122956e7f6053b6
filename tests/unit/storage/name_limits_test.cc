#include "storage/tree/name_limits.h"

#include <gtest/gtest.h>

#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage::test {
namespace {

std::optional<Errc> refusal_of(const CarriedName& name, const StoreOptions& options = {}) {
  const Result<void> verdict = check_carried(name, options);
  return verdict.has_error() ? std::optional(verdict.error().code) : std::nullopt;
}

TEST(NameLimits, FullListRefusesOnlyNamesThatMakeItGrow) {
  EXPECT_EQ(refusal_of({.path = "a", .manifest_bytes = kMaxManifestBytes / 2}), std::nullopt);
  EXPECT_EQ(refusal_of({.path = "a", .manifest_bytes = kMaxManifestBytes / 2 + 1}), Errc::no_space);
  EXPECT_EQ(refusal_of({.path = "a", .manifest_bytes = 0}), std::nullopt);
}

TEST(NameLimits, StoresLimitOnlyDatabases) {
  StoreOptions options;
  options.check_stored_name = [](std::string_view) -> Result<void> {
    return make_error(Errc::invalid_argument, "the store refuses it");
  };
  EXPECT_EQ(refusal_of({.path = "a"}, options), std::nullopt);
  EXPECT_EQ(refusal_of({.path = "a", .is_database = true}, options), Errc::invalid_argument);
}

}  // namespace
}  // namespace sluice::storage::test

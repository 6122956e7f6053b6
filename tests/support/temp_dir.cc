#include "tests/support/temp_dir.h"

#include <cstdlib>
#include <filesystem>
#include <system_error>

#include "base/check.h"

namespace sluice::test {

namespace {

std::string usual_parent() {
  const char* const base = std::getenv("TMPDIR");
  return base != nullptr ? base : "/tmp";
}

}  // namespace

std::string TempDir::memory_parent() {
  if (std::getenv("TMPDIR") == nullptr && std::filesystem::exists("/dev/shm")) return "/dev/shm";
  return usual_parent();
}

TempDir::TempDir() : TempDir(usual_parent()) {}

TempDir::TempDir(const std::string& parent) : path_(parent + "/sluice-test-XXXXXX") {
  CHECK(::mkdtemp(path_.data()) != nullptr);
}

TempDir::~TempDir() {
  std::error_code ignored;
  std::filesystem::remove_all(path_, ignored);
}

}  // namespace sluice::test

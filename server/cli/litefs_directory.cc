#include "server/cli/litefs_directory.h"

#include <algorithm>
#include <array>
#include <cstdlib>
#include <filesystem>

namespace sluice::server {
namespace {

/// Gives the files of `source` the names that SQLite expects, as hard links.
Result<void> link_file_set(const std::filesystem::path& source, const std::string& file) {
  for (const auto& [part, suffix] : {std::pair{"database", ""}, {"wal", "-wal"}, {"journal", "-journal"}}) {
    std::error_code error;
    std::filesystem::create_hard_link(source / part, file + suffix, error);
    if (error && error != std::errc::no_such_file_or_directory)
      return errno_error("link " + (source / part).string(), error.value());
  }
  return {};
}

}  // namespace

bool is_litefs_directory(const std::string& path) {
  std::error_code error;
  return std::filesystem::is_directory(path + "/dbs", error);
}

Result<void> check_not_part_of_litefs(const std::string& path) {
  std::error_code error;
  const std::filesystem::path given = std::filesystem::canonical(path, error);
  const auto has_litefs_files = [&error](const std::filesystem::path& directory) {
    return std::filesystem::exists(directory / "database", error) &&
           std::ranges::any_of(std::array{"wal", "journal", "ltx"}, [&](const char* name) {
             return std::filesystem::exists(directory / name, error);
           });
  };
  const bool is_part = std::filesystem::is_directory(given, error)
                           ? given.filename() == "dbs" || has_litefs_files(given)
                           : given.filename() == "database" && has_litefs_files(given.parent_path());
  if (!is_part) return {};
  return make_error(Errc::invalid_argument, path +
                                                " is a part of a LiteFS data directory; import the directory "
                                                "that contains dbs/, with --name to choose one database");
}

Result<void> for_each_litefs_database(const std::string& directory,
                                      FunctionRef<Result<void>(const std::string&, const std::string&)> use) {
  std::error_code error;
  const std::filesystem::directory_iterator databases(directory + "/dbs", error);
  if (error) return errno_error("list " + directory + "/dbs", error.value());
  std::optional<Error> failed;
  for (const std::filesystem::directory_entry& entry : databases) {
    const std::uintmax_t size = std::filesystem::file_size(entry.path() / "database", error);
    if (size == 0 || error == std::errc::no_such_file_or_directory) continue;  // LiteFS has deleted it
    std::string scratch = directory + "/import-XXXXXX";
    if (::mkdtemp(scratch.data()) == nullptr) return errno_error("create a directory in " + directory, errno);
    const std::string name = entry.path().filename();
    Result<void> used = link_file_set(entry.path(), scratch + "/database");
    if (used.has_value()) used = use(name, scratch + "/database");
    std::filesystem::remove_all(scratch, error);
    if (used.has_value()) continue;
    const Error one = with_context(name, used.error());
    if (one.code == Errc::unavailable) return one;  // the node, not this database
    failed = make_error(one.code, failed ? failed->message + "; " + one.message : one.message);
  }
  return failed ? Result<void>(*failed) : Result<void>();
}

}  // namespace sluice::server

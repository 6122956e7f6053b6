#include "storage/tree/super_journal.h"

#include <algorithm>
#include <sstream>

#include "base/log.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/manifest/local_patterns.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::storage {
namespace {

/// The client's path of the super-journal that the journal at `journal_path` names, or "".
Result<std::string> read_client_path(Store& store, const std::string& journal_path) {
  const auto journal = store.fs().open(journal_path, {});
  if (journal.has_error() && journal.error().code == Errc::not_found) return std::string();
  if (journal.has_error()) return journal.error();
  TRY_ASSIGN(const auto named, sqlite::read_super_journal_name(**journal));
  return named.value_or("");
}

bool is_super_journal_path(const std::string& path) {
  return path.starts_with(side_file_base(path) + "-mj");
}

/// Like read_client_path(), but returns the backing path.
Result<std::string> find_super_journal(Store& store, const std::string& journal_path) {
  TRY_ASSIGN(const std::string named, read_client_path(store, journal_path));
  return is_super_journal_path(named) ? find_in_mount(store, named) : std::string();
}

/// The backing paths of the existing journals in the mount that the file `super_journal` lists.
std::vector<std::string> listed_journals(Store& store, const std::string& super_journal) {
  constexpr std::uint64_t kMaxBytes = 1u << 20;
  const Bytes list =
      value_or(read_file(store.fs(), super_journal, kMaxBytes), Bytes(), "the super-journal then stays");
  std::istringstream names(std::string(reinterpret_cast<const char*>(list.data()), list.size()));
  std::vector<std::string> journals;
  for (std::string name; std::getline(names, name, '\0');)
    if (std::string path = find_in_mount(store, name); !path.empty()) journals.push_back(std::move(path));
  return journals;
}

}  // namespace

std::string find_in_mount(Store& store, const std::string& client_path) {
  for (std::size_t at = client_path.find('/'); at != std::string::npos; at = client_path.find('/', at + 1)) {
    if ((client_path.substr(at) + "/").find("/../") != std::string::npos) continue;
    std::string path = store.backing_path(client_path.substr(at + 1));
    if (value_or(store.fs().exists(path), false, "SQLite's files are searchable")) return path;
  }
  return {};
}

std::string super_journal_id(std::string_view path) {
  return std::string(path.substr(path.rfind('/') + 1));
}

Result<std::string> read_super_journal_id(Store& store, const std::string& database) {
  TRY_ASSIGN(const std::string path, read_client_path(store, store.backing_path(database) + "-journal"));
  return super_journal_id(path);
}

bool takes_part(Store& store, const std::string& database, std::string_view super_journal) {
  const auto named = read_super_journal_id(store, database);
  if (named.has_value()) return *named == super_journal_id(super_journal);
  const auto journals = listed_journals(store, store.backing_path(std::string(super_journal)));
  return std::ranges::find(journals, store.backing_path(database) + "-journal") != journals.end();
}

bool names_foreign_super_journal(Store& store, const std::string& database, ByteView written) {
  const std::string_view text = as_text(written);
  // Page images and headers have zero bytes, unless they are encrypted. Those do not end like this name.
  if (!text.starts_with('/') || text.find('\0') != std::string_view::npos) return false;
  const std::string named(text);
  if (!is_super_journal_path(named)) return false;
  const std::string found = find_in_mount(store, named);
  if (!found.empty() && !is_local(store, found.substr(store.backing_path("").size()))) return false;
  LOG_WARN(
      "{}: refused a transaction over attached databases, because the path of its main database, {}, is not "
      "that of a replicated database. Open one as the main database, by its real path below the root of the "
      "mount, or put the attached databases in WAL mode",
      database, side_file_base(named));
  return true;
}

Result<void> discard_journal(Store& store, const std::string& path, FunctionRef<Result<void>()> remove) {
  const std::string super_journal =
      value_or(find_super_journal(store, path), std::string(), "the super-journal then stays");
  const auto journals =
      super_journal.empty() ? std::vector<std::string>() : listed_journals(store, super_journal);
  TRY(remove());
  // The super-journal must list this journal, because any user can name another user's file in one.
  if (std::ranges::find(journals, path) == journals.end()) return {};
  const bool is_needed = std::ranges::any_of(journals, [&](const std::string& journal) {
    return value_or(find_super_journal(store, journal), super_journal, "the super-journal then stays") ==
           super_journal;
  });
  return is_needed ? Result<void>() : unlink_if_exists(store.fs(), super_journal);
}

}  // namespace sluice::storage

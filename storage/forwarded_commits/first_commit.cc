#include "storage/forwarded_commits/first_commit.h"

#include <fcntl.h>

#include "base/log.h"
#include "storage/forwarded_commits/acting_user.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/name_limits.h"
#include "storage/wal/live_files.h"

namespace sluice::storage {
namespace {

// The replica has checked the client's rights only on its own empty file. The primary may have another one.
Result<void> open_as_creator(const Store& store, MountAccess& access, const std::string& name,
                             const NewDatabase& creation) {
  TRY_ASSIGN(const UniqueFd root, access.open_root());
  const confined::Path path{root.get(), name};
  UniqueFd file;
  const ActingUser creator(store, creation.uid, creation.gid, {name});
  int err = check_side_files(root.get(), name);
  if (err == 0) err = confined::open_regular(path, O_RDWR | O_CREAT | O_EXCL, creation.mode & 0777, file);
  if (err == 0 && ::fchmod(file.get(), creation.mode & 0777) != 0) err = errno;  // overrides the umask
  if (err == EEXIST) err = confined::open_regular(path, O_RDWR, 0, file);
  return err == 0 ? Result<void>() : errno_error("create " + name + " on the primary", err);
}

// SQLite deletes the journal of an empty database too, but the file may be another user's. The new journal
// belongs to the creator from the start: if this process dies, the creator's next attempt has to open it.
Result<void> create_journal(const Store& store, MountAccess& access, const std::string& name,
                            const NewDatabase& creation) {
  const bool is_reusable = has_journal_of_creation(store, name);
  TRY_ASSIGN(const UniqueFd root, access.open_root());
  const confined::Path path{root.get(), name + "-journal"};
  const ActingUser creator(store, creation.uid, creation.gid, {name});
  if (const int err = is_reusable ? 0 : confined::unlink(path); err != 0 && err != ENOENT)
    return errno_error("remove " + name + "-journal on the primary", err);
  // It also deletes the WAL of an empty database (pagerOpenWalIfPresent()), which is a former database's.
  // The -shm goes too. It may have become an ordinary file, which this node could not share with clients.
  for (const std::string& side : {name + "-wal", name + "-shm"})
    if (const int err = confined::unlink({root.get(), side}); err != 0 && err != ENOENT)
      return errno_error("remove " + side + " on the primary", err);
  const int err = confined::make_node(path, S_IFREG | 0600);
  return err == 0 || (err == EEXIST && is_reusable)
             ? Result<void>()
             : errno_error("create " + name + "-journal on the primary", err);
}

Result<void> write_image_pages(LiveFiles& files, const CommitImage& image, std::uint32_t page_size) {
  const ltx::Source source = image.source();
  Bytes page(page_size);
  for (std::uint64_t offset = 0; offset < image.size(); offset += page_size) {
    TRY(source(offset, page));
    TRY(files.write_database(offset, page));
  }
  return files.sync_database();
}

Result<void> end_creation_journal(LiveFiles& files) {
  const std::string path = files.name() + "-journal";
  TRY_ASSIGN(const UniqueFd root, files.access().open_root());
  TRY(files.check_name());
  const int err = confined::unlink({root.get(), path});
  return err == 0 ? Result<void>() : errno_error("remove " + path, err);
}

}  // namespace

bool has_journal_of_creation(const Store& store, const std::string& name) {
  const auto journal = store.fs().open(store.backing_path(name) + "-journal", {});
  if (journal.has_error()) return false;
  const auto summary = sqlite::scan_journal(**journal, [](Pgno) {});
  return summary.has_value() && summary->first.original_pages == 0;
}

Result<void> write_first_commit(const Store& store, MountAccess& access, const std::string& name,
                                const CommitImage& image, const NewDatabase& creation) {
  constexpr int kReadersWaitMs = 1000;
  if (!valid_page_size(creation.page_size) || image.size() == 0 || image.size() % creation.page_size != 0)
    return make_error(Errc::corrupt, name + ": the new database does not consist of whole pages");
  TRY(check_new_database(store, name));
  TRY(open_as_creator(store, access, name, creation));
  TRY_ASSIGN(const auto files, LiveFiles::open(access, name));
  TRY(files->write_as_client());
  TRY(files->lock_exclusive(kReadersWaitMs));
  TRY_ASSIGN(const std::uint64_t size, file_size(files->database(), name));
  if (size != 0) {
    if (!has_journal_of_creation(store, name))
      return make_error(Errc::exists, name + " exists on the primary and is not empty");
    TRY(files->check_name());
    // No client holds a lock, so the journal is hot. This is its rollback.
    TRY(files->resize_database(0));
    TRY(files->sync_database());
  }

  const std::string journal_name = name + "-journal";
  TRY(files->check_name());
  TRY(create_journal(store, access, name, creation));
  TRY_ASSIGN(const UniqueFd journal, access.open(journal_name, O_RDWR));
  files->copy_owner_to(journal.get());  // after a crash, its clients roll it back
  TRY(files->check_name());  // a rollback of this journal would empty any database that has the name
  TRY(write_full(journal.get(), 0, sqlite::journal_of_empty_database(creation.page_size), journal_name));
  TRY(sync_data(journal.get(), journal_name));
  Result<void> committed = write_image_pages(*files, image, creation.page_size);
  if (committed.has_value()) committed = end_creation_journal(*files);
  if (committed.has_value()) return {};

  // If this rollback fails too, the journal is hot, and the next connection completes it.
  Result<void> undone = files->resize_database(0);
  if (undone.has_value()) undone = files->sync_database();
  if (undone.has_value()) undone = end_creation_journal(*files);
  if (undone.has_error()) LOG_WARN("{}: cannot roll back its creation: {}", name, undone.error().message);
  return committed;
}

}  // namespace sluice::storage

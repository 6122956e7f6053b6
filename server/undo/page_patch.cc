#include "server/undo/page_patch.h"

#include "storage/ltx/encoder.h"
#include "storage/replica/post_check.h"

namespace sluice::server {

Result<PagePatch> PagePatch::open(FileSystem& fs, const std::string& path, Checksum wanted) {
  constexpr std::size_t kNumberBytes = sizeof(std::uint32_t);
  PagePatch patch;
  patch.wanted_ = wanted;
  TRY_ASSIGN(patch.file_, fs.open(path, {}));
  TRY_ASSIGN(const std::uint64_t size, patch.file_->size());
  const ltx::Source source = ltx::file_source(patch.file_.get());
  std::array<std::byte, 2 * kNumberBytes> header{};
  TRY(source(0, header));
  patch.page_size_ = load_le<std::uint32_t>(header.data());
  patch.pages_ = load_le<std::uint32_t>(header.data() + kNumberBytes);
  const Error damaged = make_error(Errc::corrupt, path + " is damaged");
  if (patch.page_size_ < 512 || patch.page_size_ > 65536) return damaged;
  Bytes record(kNumberBytes + patch.page_size_);
  for (std::uint64_t offset = header.size(); offset < size; offset += record.size()) {
    TRY(source(offset, record));
    const Pgno pgno(load_le<std::uint32_t>(record.data()));
    if (pgno == Pgno(0) || pgno.value() > patch.pages_ ||
        !patch.offsets_.emplace(pgno, offset + kNumberBytes).second)
      return damaged;
    patch.sums_.push_back({pgno, ltx::page_checksum(pgno, ByteView(record).subspan(kNumberBytes))});
  }
  if (!patch.offsets_.contains(Pgno(1))) return damaged;
  std::ranges::sort(patch.sums_, {}, &storage::Database::PageSum::pgno);
  return patch;
}

Result<void> PagePatch::read(Pgno pgno, ByteSpan out) const {
  return ltx::file_source(file_.get())(offsets_.at(pgno), out);
}

Result<void> PagePatch::check(storage::Database& database) const {
  const MutexLock lock(database.commit_mutex());
  ChangeSetHeader head;
  head.pre = database.pos();
  head.pos = {head.pre.txid.next(), wanted_};
  head.page_size = page_size_;
  head.commit = pages_;
  Bytes scratch;
  const Result<void> checked = storage::check_post(database, head, sums_, scratch);
  if (checked.has_value()) return {};
  return make_error(
      Errc::position,
      fmt::format("the downloaded pages of {} do not give the wanted state ({}); run the undo with "
                  "--force, which downloads all of it",
                  database.name(), checked.error().message));
}

Result<Pos> PagePatch::commit(storage::Store& store, storage::Database& database,
                              storage::ForwardedWriter& writer) const {
  constexpr auto kLockWait = std::chrono::seconds(10);
  constexpr std::size_t kCookieAt = 40;
  TRY_ASSIGN(const Pos before, writer.lock(deadline_in(kLockWait)));
  TRY(check(database));
  Bytes page(page_size_);
  {
    const MutexLock lock(database.commit_mutex());
    if (database.page_source() == nullptr || database.page_size() != page_size_)
      return make_error(Errc::busy, database.name() + " has been replaced");
    TRY(database.page_source()->read_page(Pgno(1), page));
  }
  const std::uint32_t cookie = load_be<std::uint32_t>(&page[kCookieAt]) + 1;

  storage::CommitImage image(store, database.name());
  ltx::Encoder encoder;
  TRY(encoder.begin({.page_size = page_size_,
                     .commit = pages_,
                     .min_txid = before.txid.next(),
                     .max_txid = before.txid.next(),
                     .timestamp_ms = store.clock().wall_ms(),
                     .pre_apply_checksum = before.checksum.value()},
                    [&image](ByteView bytes) { return image.append(bytes); }));
  Checksum after = wanted_;
  for (const auto& [pgno, checksum] : sums_) {
    TRY(read(pgno, page));
    if (pgno == Pgno(1)) {
      store_be<std::uint32_t>(&page[kCookieAt], cookie);
      after = ltx::toggle(ltx::toggle(after, checksum), ltx::page_checksum(pgno, page));
    }
    TRY(encoder.add_page(pgno, page));
  }
  TRY(encoder.finish(after));
  TRY_ASSIGN(const Pos committed, writer.commit(image, std::nullopt));
  writer.checkpoint_before_close();
  return committed;
}

}  // namespace sluice::server

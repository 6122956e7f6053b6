// A transaction whose commit was not certain (ChangeLog::hold) can be taken back by the next record. To
// others the two are one change set: nobody sees what never counted.
#include <algorithm>

#include "storage/log/change_log_impl.h"
#include "storage/ltx/compactor.h"

namespace sluice::storage {
namespace {

using log_format::kRecordHeaderSize;

ltx::CompactorInput input_of(const std::shared_ptr<File>& file, std::uint64_t offset, std::uint64_t length) {
  const auto source = [file, offset](std::uint64_t at, ByteSpan out) -> Result<void> {
    TRY_ASSIGN(const std::size_t n, file->read_at(offset + at, out));
    if (n != out.size()) return make_error(Errc::corrupt, file->path() + " ends inside a record");
    return {};
  };
  return {source, length};
}

/// True if `info` does not depend on `before`: it contains every page, or the database is empty.
bool is_complete(const RecordInfo& before, const RecordInfo& info) {
  return info.commit == 0 || before.commit == 0 || info.page_size != before.page_size;
}

}  // namespace

bool ChangeLog::Impl::is_joined(Txid txid) const {
  const auto segment = segment_of(txid);
  return segment && std::binary_search(segment->joined.begin(), segment->joined.end(), txid);
}

Txid ChangeLog::Impl::leaves() const {
  Txid upto = held && *held <= released ? Txid(held->value() - 1) : released;
  while (is_joined(upto.next())) upto = Txid(upto.value() - 1);
  return upto;
}

Result<std::unique_ptr<File>> ChangeLog::Impl::unnamed_file() {
  const std::string path = dir + "/" + kJoinedName;
  MutexLock files(directory_mutex);  // reserves the name and prevents removal of the directory
  TRY_ASSIGN(auto file, fs.open(path, {.write = true, .create = true, .exclusive = true}));
  TRY(fs.unlink(path));
  return file;
}

Result<ChangeLog::Handle> ChangeLog::Impl::join_records(const Found& first) {
  std::vector<ltx::CompactorInput> inputs;
  RecordInfo info = first.info;
  Found record = first;
  for (;;) {
    if (is_complete(info, record.info)) inputs.clear();
    inputs.push_back(input_of(record.file, record.offset + kRecordHeaderSize, record.info.length));
    info = record.info;
    {
      MutexLock lock(mutex);
      if (!is_joined(info.post.txid.next())) break;
    }
    TRY_ASSIGN(record, locate(info.post.txid.next()));
  }
  info.pre = first.info.pre;
  info.min_txid = first.info.min_txid;
  info.length = 0;
  TRY_ASSIGN(auto made, unnamed_file());
  const std::shared_ptr<File> file = std::move(made);
  const auto append = [&](ByteView bytes) -> Result<void> {
    TRY(file->write_at(info.length, bytes));
    info.length += bytes.size();
    return {};
  };
  TRY(ltx::compact(inputs, false, append, &info.pre));
  return Handle{info, file, 0};
}

}  // namespace sluice::storage

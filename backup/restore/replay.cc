#include "backup/restore/replay.h"

#include <algorithm>

#include "backup/restore/download.h"
#include "base/check.h"
#include "base/clock.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::uint64_t kReportBytes = 1u << 20;

/// Runs one plan.
class PlanRun {
 public:
  PlanRun(const Archive& archive, const RestorePlan& plan, const ReplayOptions& options,
          PageConsumer& consumer)
      : archive_(archive), plan_(plan), options_(options), consumer_(consumer) {}

  Result<void> run() {
    TRY_ASSIGN(auto resume, consumer_.begin(plan_));
    const std::uint64_t requests = plan_.objects.size() + total_ / kReportBytes;
    Download download(archive_, plan_.objects, resume ? resume->offset : 0,
                      std::min<std::uint64_t>(options_.parallelism, requests));
    for (const Object& object : plan_.objects) {
      ltx::Decoder decoder([&download](std::uint64_t, ByteSpan out) { return download.read(out); },
                           object.size, ltx::Dialect::backup);
      const Result<void> begun = resume ? decoder.resume(*resume) : decoder.begin();
      if (begun.has_error()) return fail(object, archive_.blame(object, begun.error()));
      if (const auto point = archive_.point_of(object, decoder.progress().header); point.has_error())
        return fail(object, point.error());
      TRY(read_pages(object, decoder));
      resume.reset();
      done_ += object.size;
      if (options_.progress) TRY(options_.progress(done_, total_));
    }
    return {};
  }

  /// The object that caused the error of run(), if one did.
  const std::optional<Object>& failed() const { return failed_; }

 private:
  Error fail(const Object& object, Error error) {
    failed_ = object;
    return error;
  }

  Result<void> read_pages(const Object& object, ltx::Decoder& decoder) {
    const bool is_first = &object == plan_.objects.data();
    const bool is_superseded = decoder.progress().header.page_size != plan_.point.page_size;
    for (std::uint64_t reported = decoder.progress().offset;;) {
      const auto next = decoder.next();
      if (next.has_error()) return fail(object, archive_.blame(object, next.error()));
      const ltx::Decoder::Page* const page = *next;
      if (page == nullptr) return {};
      if (!is_superseded && page->pgno.value() <= plan_.point.pages)
        TRY(consumer_.page(page->pgno, page->content));
      if (decoder.progress().offset - reported < kReportBytes) continue;
      reported = decoder.progress().offset;
      if (is_first) TRY(consumer_.reached(decoder.progress()));
      if (options_.progress) TRY(options_.progress(done_ + reported, total_));
    }
  }

  const Archive& archive_;
  const RestorePlan& plan_;
  const ReplayOptions& options_;
  PageConsumer& consumer_;
  const std::uint64_t total_ = plan_.download_bytes();
  std::uint64_t done_ = 0;
  std::optional<Object> failed_;
};

}  // namespace

Result<Replayed> replay(const Archive& archive, const ReplayOptions& options, PageConsumer& consumer) {
  RestorePlanner planner(archive, options.target);
  for (bool is_planned = options.first_plan.has_value();; is_planned = false) {
    TRY_ASSIGN(RestorePlan plan, is_planned ? *options.first_plan : planner.plan());
    CHECK(options.after < plan.point.txid);
    if (plan.objects.empty())
      return make_error(Errc::not_found, fmt::format("{} was deleted at {}, and its last content is gone; "
                                                     "`sluice backup list` shows the earlier points",
                                                     archive.url(), format_utc(plan.point.timestamp_ms)));
    std::erase_if(plan.objects, [&options](const Object& object) { return object.max <= options.after; });
    PlanRun run(archive, plan, options, consumer);
    if (const Result<void> done = run.run(); done.has_error()) {
      if (!run.failed()) return done.error();
      if (done.error().code == Errc::corrupt) consumer.discard();
      TRY(planner.report(*run.failed(), done.error()));
      continue;
    }
    TRY_ASSIGN(const Checksum checksum, consumer.end());
    if (!plan.point.origin || plan.point.origin->checksum == checksum)
      return Replayed{plan.point, checksum, planner.damage()};
    consumer.discard();
    return make_error(Errc::corrupt, fmt::format("the restored pages have checksum {}, but {} records {}",
                                                 to_hex(checksum.value()), archive.url(plan.objects.back()),
                                                 to_hex(plan.point.origin->checksum.value())));
  }
}

Result<std::optional<ltx::Decoder::Progress>> ChecksumTable::begin(const RestorePlan& plan) {
  point_ = plan.point;
  checksums_.clear();  // grows with the pages, because the header's size is not verified yet
  return std::optional<ltx::Decoder::Progress>();
}

Result<void> ChecksumTable::page(Pgno pgno, ByteView content) {
  if (pgno.value() > checksums_.size()) checksums_.resize(pgno.value());
  checksums_[pgno.value() - 1] = ltx::page_checksum(pgno, content);
  return {};
}

Result<Checksum> ChecksumTable::end() {
  checksums_.resize(point_.pages);
  const Bytes zeros(point_.page_size);
  Checksum database = kEmptyChecksum;
  for (std::uint32_t index = 0; index < point_.pages; ++index) {
    const Pgno pgno(index + 1);
    if (pgno == lock_page(point_.page_size)) continue;
    // Litestream leaves out pages that SQLite has added to the file but never written.
    if (checksums_[index] == Checksum{}) checksums_[index] = ltx::page_checksum(pgno, zeros);
    database = ltx::toggle(database, checksums_[index]);
  }
  return database;
}

}  // namespace sluice::backup

// The parts of a Destination for one database, without its threads, so that they can run in simulated time.
#pragma once

#include "backup/maintenance/history_keeper.h"
#include "backup/maintenance/maintainer.h"
#include "backup/maintenance/tree_maintainer.h"
#include "backup/upload/tree_uploader.h"

namespace sluice::backup::testing {

/// One term of a primary. The references outlive it.
struct SimulatedTerm {
  SimulatedTerm(storage::Store& own, ObjectStore& remote, const std::string& database, const Policy& settings,
                storage::Lineage term)
      : name(database), local(own), store(remote), policy(settings), lineage(std::move(term)) {}

  /// Makes a cut, and uploads the files and the database for it.
  Result<void> upload(bool takes_over = false) {
    recorder.changed(name);
    const auto cut = [this](FunctionRef<storage::Manifest::Cursor()> read) { recorder.cut(read); };
    TRY(tree.upload({.take_over = takes_over}, TreeUploader::Adoption::allowed, cut));
    for (const PointRecorder::Stop& stop : recorder.stops(name)) {
      const std::uint32_t mark = recorder.is_only_change(name, stop) ? keeper.next_mark(name) : 0;
      TRY(uploader.upload({0, 0, 0644, local.find(name)->identity()},
                          {.take_over = takes_over, .until = stop.txid, .mark = mark}));
      const DatabasePoint head = uploader.head().value_or(DatabasePoint());
      const Version version{uploader.head()->txid.value(), uploader.head()->is_deletion()
                                                               ? Version::State::absent
                                                               : Version::State::present};
      recorder.reached(name, stop, uploader.uploaded() == stop.txid ? std::optional(version) : std::nullopt,
                       head.origin.value_or(Origin()).mark == mark ? mark : 0, head.timestamp_ms);
    }
    return {};
  }
  History history() const {
    History copy;
    keeper.inspect([&copy](const History& one) { copy = one; });
    return copy;
  }

  const std::string name;
  storage::Store& local;
  ObjectStore& store;
  const Policy policy;
  const storage::Lineage lineage;
  const RenameIndex renames{local};
  const UploadContext context{
      policy, lineage, renames, local.clock(), {local.tmp_dir(), [] { return false; }, false}, {}};
  HistoryKeeper keeper{store, policy, local.clock(), lineage, true, [] { return Heads(); }};
  PointRecorder recorder{local, context,
                         [this](std::int64_t time_ms, const Versions& all, const VersionRecord& application,
                                std::uint32_t mark) { keeper.add(time_ms, all, application, mark); }};
  Uploader uploader{context, Archive(store, name), local.find(name)};
  TreeUploader tree{context, local, store, recorder};
  Maintainer maintainer{Archive(store, name), policy, local.clock(), [this](const DatabasePoint& head) {
                          return keeper.needs(name, head.is_deletion() ? head.txid.value() : 0);
                        }};
  TreeMaintainer tree_maintainer{store, policy, local.clock(), lineage.cluster,
                                 [this] { return keeper.needs("", 0); }};
};

}  // namespace sluice::backup::testing

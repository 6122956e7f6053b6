#pragma once

#include <memory>
#include <optional>

#include "backup/store/object_store.h"
#include "base/clock.h"
#include "base/mutex.h"
#include "base/thread_pool.h"

namespace sluice::backup {

/// Makes the requests of another store on its own threads, so that cancel() ends every call, also on a hung
/// network file system. Only the destructor waits for those threads.
class AbandonableStore final : public ObjectStore {
 public:
  explicit AbandonableStore(std::unique_ptr<ObjectStore> store) : store_(std::move(store)) {}

  /// Once a call has waited this long while the store was silent, all calls fail with Errc::deadline.
  void set_patience(Duration patience) EXCLUDES(mutex_);

  const std::string& url() const override { return store_->url(); }
  std::string level_directory(int level) const override { return store_->level_directory(level); }
  bool has_conditional_writes() const override { return store_->has_conditional_writes(); }
  std::uint64_t requests() const override { return store_->requests(); }
  Result<void> prepare_for_writing() override;
  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override;
  Result<std::vector<std::string>> list_directories(const std::string& directory) override;
  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override;
  /// Keeps the object in memory until it is finished.
  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t timestamp_ms,
                                               IfExists if_exists) override;
  Result<void> remove(const std::vector<std::string>& keys) override;
  void cancel() override EXCLUDES(mutex_);

 private:
  /// `request` owns what it uses, because it can outlast the call.
  template <class Request>
  std::invoke_result_t<Request> call(Request request);
  Result<void> check_answers(bool has_sent) EXCLUDES(mutex_);

  const std::unique_ptr<ObjectStore> store_;
  Mutex mutex_{"AbandonableStore"};
  Duration patience_ GUARDED_BY(mutex_) = Duration::max();
  std::uint64_t activity_ GUARDED_BY(mutex_) = 0;
  MonotonicTime heard_ GUARDED_BY(mutex_){};
  std::optional<Error> end_ GUARDED_BY(mutex_);
  ThreadPool pool_{"backup-requests", 64};
};

}  // namespace sluice::backup

#pragma once

#include <atomic>
#include <map>
#include <memory>

#include "backup/restore/moment.h"
#include "base/mutex.h"

namespace sluice::backup {

/// Lets a reader that may not write keep a recent restore point, which a running primary removes after five
/// minutes. Only that point's last few uploads go with it, so this store downloads them first, and goes on
/// offering them. Errc::unsupported for every write.
class HoldingStore final : public ObjectStore {
 public:
  static constexpr std::uint64_t kMaxHeldBytes = 256u << 20;

  explicit HoldingStore(std::shared_ptr<ObjectStore> store) : store_(std::move(store)) {}

  /// Holds `moment` in place of the previous one, if it is a restore point, for the databases that
  /// `is_wanted` accepts. Blocks.
  Result<void> hold(const History& history, const Moment& moment,
                    const std::function<bool(const std::string&)>& is_wanted) EXCLUDES(mutex_);

  /// False if the last hold() has met kMaxHeldBytes.
  bool holds_all() const { return holds_all_; }

  const std::string& url() const override { return store_->url(); }
  std::string level_directory(int level) const override { return store_->level_directory(level); }
  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override
      EXCLUDES(mutex_);
  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    return store_->list_directories(directory);
  }
  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override
      EXCLUDES(mutex_);
  Result<void> prepare_for_writing() override { return refusal(); }
  Result<std::unique_ptr<ObjectWriter>> create(const std::string& /*key*/, std::int64_t /*timestamp_ms*/,
                                               IfExists /*if_exists*/) override {
    return refusal();
  }
  Result<void> remove(const std::vector<std::string>& /*keys*/) override { return refusal(); }
  void cancel() override { store_->cancel(); }
  std::uint64_t requests() const override { return store_->requests(); }

 private:
  struct Held {
    ObjectInfo info;
    Bytes content;
  };
  Error refusal() const { return make_error(Errc::unsupported, url() + " is only read"); }

  const std::shared_ptr<ObjectStore> store_;
  std::atomic<bool> holds_all_{true};
  Mutex mutex_{"HoldingStore"};
  std::map<std::string, Held> held_ GUARDED_BY(mutex_);  ///< by key
};

}  // namespace sluice::backup

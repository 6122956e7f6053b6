#pragma once

#include "backup/store/object_store.h"

namespace sluice::backup {

/// Reads one directory of another store as a store of its own. Errc::unsupported for every write.
class PrefixStore final : public ObjectStore {
 public:
  /// `store` outlives it. `directory` has no final slash.
  PrefixStore(ObjectStore& store, const std::string& directory)
      : store_(store), prefix_(directory + "/"), url_(store.url() + "/" + directory) {}

  const std::string& url() const override { return url_; }
  std::string level_directory(int level) const override { return store_.level_directory(level); }
  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    TRY_ASSIGN(auto objects, store_.list(prefix_ + directory, after.empty() ? after : prefix_ + after));
    for (ObjectInfo& object : objects) object.key.erase(0, prefix_.size());
    return objects;
  }
  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    return store_.list_directories(prefix_ + directory);
  }
  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    return store_.read_some(prefix_ + key, offset, out);
  }
  Result<void> prepare_for_writing() override { return refusal(); }
  Result<std::unique_ptr<ObjectWriter>> create(const std::string&, std::int64_t, IfExists) override {
    return refusal();
  }
  Result<void> remove(const std::vector<std::string>&) override { return refusal(); }
  void cancel() override { store_.cancel(); }
  std::uint64_t requests() const override { return store_.requests(); }

 private:
  Error refusal() const { return make_error(Errc::unsupported, url_ + " is only read"); }

  ObjectStore& store_;
  const std::string prefix_;
  const std::string url_;
};

}  // namespace sluice::backup

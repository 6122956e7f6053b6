#include "backup/store/abandonable_store.h"

#include <algorithm>
#include <functional>
#include <future>

namespace sluice::backup {
namespace {

class BufferedWriter final : public ObjectWriter {
 public:
  explicit BufferedWriter(std::function<Result<void>(Bytes)> put) : put_(std::move(put)) {}
  Result<void> write(ByteView bytes) override {
    content_.insert(content_.end(), bytes.begin(), bytes.end());
    return {};
  }
  Result<void> finish() override { return put_(std::move(content_)); }

 private:
  const std::function<Result<void>(Bytes)> put_;
  Bytes content_;
};

}  // namespace

void AbandonableStore::set_patience(Duration patience) {
  const MutexLock lock(mutex_);
  patience_ = patience;
}

void AbandonableStore::cancel() {
  {
    const MutexLock lock(mutex_);
    if (!end_) end_ = make_error(Errc::cancelled, "the request was cancelled");
  }
  store_->cancel();
}

Result<void> AbandonableStore::check_answers(bool has_sent) {
  const std::uint64_t activity = store_->activity();
  const MutexLock lock(mutex_);
  if (std::exchange(activity_, activity) != activity || has_sent) heard_ = monotonic_now();
  if (!end_ && monotonic_now() - heard_ > patience_)
    end_ = make_error(Errc::deadline, "the store has not answered in time");
  return end_ ? *end_ : Result<void>();
}

template <class Request>
std::invoke_result_t<Request> AbandonableStore::call(Request request) {
  constexpr auto kSlice = std::chrono::milliseconds(20);
  TRY(check_answers(true));
  const auto task = std::make_shared<std::packaged_task<std::invoke_result_t<Request>()>>(std::move(request));
  auto result = task->get_future();
  pool_.post([task] { (*task)(); });
  while (result.wait_for(kSlice) != std::future_status::ready) TRY(check_answers(false));
  return result.get();
}

Result<void> AbandonableStore::prepare_for_writing() {
  return call([this] { return store_->prepare_for_writing(); });
}

Result<std::vector<ObjectInfo>> AbandonableStore::list(const std::string& directory,
                                                       const std::string& after) {
  return call([this, directory, after] { return store_->list(directory, after); });
}

Result<std::vector<std::string>> AbandonableStore::list_directories(const std::string& directory) {
  return call([this, directory] { return store_->list_directories(directory); });
}

Result<std::size_t> AbandonableStore::read_some(const std::string& key, std::uint64_t offset, ByteSpan out) {
  const auto buffer = std::make_shared<Bytes>(out.size());
  TRY_ASSIGN(const std::size_t size,
             call([this, key, offset, buffer] { return store_->read_some(key, offset, *buffer); }));
  std::copy_n(buffer->begin(), size, out.begin());
  return size;
}

Result<std::unique_ptr<ObjectWriter>> AbandonableStore::create(const std::string& key,
                                                               std::int64_t timestamp_ms,
                                                               IfExists if_exists) {
  const auto put = [=, this](Bytes bytes) {
    return call(
        [=, this, content = std::move(bytes)] { return store_->put(key, content, timestamp_ms, if_exists); });
  };
  return std::unique_ptr<ObjectWriter>(std::make_unique<BufferedWriter>(put));
}

Result<void> AbandonableStore::remove(const std::vector<std::string>& keys) {
  return call([this, keys] { return store_->remove(keys); });
}

}  // namespace sluice::backup

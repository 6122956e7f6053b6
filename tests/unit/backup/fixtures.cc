#include "tests/unit/backup/fixtures.h"

#include <random>
#include <set>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup::testing {
namespace {

Error injected() {
  return make_error(Errc::unavailable, "injected fault");
}

}  // namespace

class MemoryStore::Writer final : public ObjectWriter {
 public:
  Writer(MemoryStore& store, std::string key, IfExists if_exists)
      : store_(store), key_(std::move(key)), if_exists_(if_exists) {}
  Result<void> write(ByteView bytes) override {
    bytes_.insert(bytes_.end(), bytes.begin(), bytes.end());
    return {};
  }
  Result<void> finish() override {
    const Fault fault = store_.begin_request();
    if (fault == Fault::none) return store_.store(key_, bytes_, if_exists_);
    if (fault == Fault::lose_response) (void)store_.store(key_, bytes_, if_exists_);
    if (fault == Fault::delay) store_.delayed_.emplace_back(key_, bytes_);
    return injected();
  }

 private:
  MemoryStore& store_;
  const std::string key_;
  const IfExists if_exists_;
  Bytes bytes_;
};

MemoryStore::Fault MemoryStore::begin_request() {
  ++requests_;
  return std::this_thread::get_id() == owner_ && before_request ? before_request() : Fault::none;
}

void MemoryStore::run_on_other_thread(const std::function<void()>& work) {
  std::thread([&] {
    const std::thread::id caller = owner_.exchange(std::this_thread::get_id());
    work();
    owner_ = caller;
  }).join();
}

Result<void> MemoryStore::store(const std::string& key, const Bytes& bytes, IfExists if_exists) {
  if (before_write) TRY(before_write(key));
  MutexLock lock(mutex_);
  if (if_exists == IfExists::fail && objects_.contains(key)) return make_error(Errc::exists, key + " exists");
  objects_[key] = {bytes, clock_.wall_ms()};
  return {};
}

void MemoryStore::deliver_delayed() {
  for (const auto& [key, bytes] : std::exchange(delayed_, {}))
    (void)store(key, bytes, is_conditional ? IfExists::fail : IfExists::replace);
}

Result<std::vector<ObjectInfo>> MemoryStore::list(const std::string& directory, const std::string& after) {
  ++listings;
  if (begin_request() != Fault::none) return injected();
  MutexLock lock(mutex_);
  std::vector<ObjectInfo> found;
  for (const auto& [key, object] : objects_)
    if (key.starts_with(directory) && key > after) found.push_back({key, object.first.size(), object.second});
  return found;
}

Result<std::vector<std::string>> MemoryStore::list_directories(const std::string& directory) {
  TRY_ASSIGN(const auto objects, list(directory, ""));
  std::set<std::string> names;
  for (const ObjectInfo& object : objects) {
    const std::size_t slash = object.key.find('/', directory.size());
    if (slash != std::string::npos)
      names.insert(object.key.substr(directory.size(), slash - directory.size()));
  }
  return std::vector<std::string>(names.begin(), names.end());
}

Result<std::size_t> MemoryStore::read_some(const std::string& key, std::uint64_t offset, ByteSpan out) {
  if (begin_request() != Fault::none) return injected();
  MutexLock lock(mutex_);
  const auto found = objects_.find(key);
  if (found == objects_.end()) return make_error(Errc::not_found, key + " is missing");
  const ByteView rest =
      ByteView(found->second.first).subspan(std::min<std::size_t>(offset, found->second.first.size()));
  const ByteView piece = rest.first(std::min(rest.size(), out.size()));
  bytes_read_ += piece.size();
  std::ranges::copy(piece, out.begin());
  return piece.size();
}

Result<std::unique_ptr<ObjectWriter>> MemoryStore::create(const std::string& key, std::int64_t,
                                                          IfExists if_exists) {
  ++creations;
  return std::unique_ptr<ObjectWriter>(std::make_unique<Writer>(*this, key, if_exists));
}

Result<void> MemoryStore::remove(const std::vector<std::string>& keys) {
  const Fault fault = begin_request();
  if (fault == Fault::refuse) return injected();
  MutexLock lock(mutex_);
  for (std::size_t i = 0; i < keys.size(); i += fault == Fault::delay ? 2 : 1) objects_.erase(keys[i]);
  return fault == Fault::none ? Result<void>() : injected();
}

Image changed(Image image, std::uint32_t pages, std::uint64_t seed) {
  std::mt19937_64 random(seed);
  const std::uint32_t before = image.pages();
  image.bytes.resize(std::size_t{pages} * image.page_size);
  const auto fill = [&](std::uint64_t index) {
    std::byte* const page = image.bytes.data() + index * image.page_size;
    const std::size_t noise = random() % 3 == 0 ? image.page_size : 16;  // some pages do not compress
    std::fill_n(page, image.page_size, std::byte{0});
    for (std::size_t at = 0; at < noise; at += 8) store_le<std::uint64_t>(page + at, random());
  };
  for (std::uint32_t index = before; index < pages; ++index) fill(index);
  for (int i = 0; i < 2; ++i) fill(random() % pages);
  return image;
}

Result<std::optional<ltx::Decoder::Progress>> ImageConsumer::begin(const RestorePlan& plan) {
  if (on_begin) on_begin();
  image = {plan.point.page_size, Bytes(plan.point.size_bytes())};
  return table_.begin(plan);
}

Result<void> ImageConsumer::page(Pgno pgno, ByteView content) {
  std::memcpy(image.bytes.data() + (pgno.value() - 1) * content.size(), content.data(), content.size());
  return table_.page(pgno, content);
}

TestHistory::TestHistory(Clock& clock, const Policy& policy)
    : clock_(clock),
      history_{.retention = {policy.retention_ms()},
               .every_upload_ms = policy.level0_retention_ms,
               .interval_ms = policy.compaction_intervals_ms[0],
               .every_interval_ms = policy.level1_retention_ms} {}

void TestHistory::advance() {
  history_.progress_ms = clock_.wall_ms() - began_ms_;
  history_.thin_out();
}

void TestHistory::add(const std::string& name, const Version& version) {
  MutexLock lock(mutex_);
  advance();
  history_.add({.time_ms = clock_.wall_ms()}, {{name, version}});
}

Needs TestHistory::needs(const std::string& name) {
  MutexLock lock(mutex_);
  advance();
  return history_.needs(name);
}

History TestHistory::get() {
  MutexLock lock(mutex_);
  advance();
  return history_;
}

TestNode::TestNode(ObjectStore& remote, Clock& clock, const Policy& policy)
    : archive_(remote, kName), clock_(clock), policy_(policy) {
  storage::StoreOptions options;
  options.data_dir = directory_.file("data");
  store_ = storage::Store::open(real_file_system(), clock, options).value();
  renames_.emplace(*store_);
  database_ = store_->open_database(kName).value();
  MutexLock lock(database_->commit_mutex());
  database_->set_page_source(this);
}

TestNode::~TestNode() {
  MutexLock lock(database_->commit_mutex());
  database_->set_page_source(nullptr);
}

void TestNode::lead(Epoch epoch, storage::EpochStart start) {
  if (lineage_.cluster == 0) lineage_.cluster = random_u64() | 1;
  if (epoch != lineage_.number())
    lineage_.begin({epoch, static_cast<std::uint32_t>(random_u64()), store_->node_id(), start},
                   {{storage::log_key(kName), database_->pos().txid}});
  context_.emplace(UploadContext{policy_,
                                 lineage_,
                                 *renames_,
                                 clock_,
                                 {store_->tmp_dir(), [] { return false; }, epoch > Epoch(1)},
                                 [this](const std::string&, const DatabasePoint& point) {
                                   kept_.push_back(point);
                                   return Result<void>();
                                 }});
  context_->recorded_end = [this](const std::string& name) { return history_->needs(name).known; };
  uploader_.emplace(*context_, archive_, database_);
  maintainer_.emplace(archive_, policy_, clock_,
                      [this](const DatabasePoint&) { return history_->needs(kName); });
}

Result<bool> TestNode::upload(const UploadRequest& request, std::uint32_t owner) {
  TRY_ASSIGN(const bool is_active, uploader_->upload({owner, owner, 0640, database_->identity()}, request));
  if (const auto head = uploader_->head())
    history_->add(
        kName, {head->txid.value(), head->is_deletion() ? Version::State::absent : Version::State::present});
  return is_active;
}

ByteView TestNode::page(Pgno pgno) const {
  return ByteView(image_.bytes).subspan(std::size_t{pgno.value() - 1} * image_.page_size, image_.page_size);
}

Result<void> TestNode::read_page(Pgno pgno, ByteSpan out) {
  std::ranges::copy(page(pgno), out.begin());
  return {};
}

void TestNode::commit(const Image& image, bool tentative) {
  {
    MutexLock lock(database_->commit_mutex());
    image_ = image;
    std::vector<Pgno> pages;
    for (std::uint32_t number = 1; number <= image.pages(); ++number) pages.emplace_back(number);
    const auto read = [this](Pgno pgno) -> Result<ByteView> { return page(pgno); };
    const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "gone"); };
    CHECK(database_->commit({image.page_size, image.pages(), pages, read, read_old, {}}, Epoch(1), NodeId(1))
              .has_value());
    if (tentative) database_->mark_tentative();
  }
  CHECK(database_->sync().has_value());
}

void TestNode::restart_log() {
  MutexLock lock(database_->commit_mutex());
  storage::RecordInfo base = *database_->log().last();
  base.base = true;
  base.length = 0;
  CHECK(database_->rebase(base, [this](Pgno pgno) { return ltx::page_checksum(pgno, page(pgno)); })
            .has_value());
}

}  // namespace sluice::backup::testing

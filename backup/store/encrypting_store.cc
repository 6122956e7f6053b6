#include "backup/store/encrypting_store.h"

#include <algorithm>
#include <atomic>
#include <unordered_map>

#include "backup/store/cipher.h"
#include "backup/store/store_errors.h"
#include "base/mutex.h"
#include "storage/types/ids.h"

namespace sluice::backup {
namespace {

/// Has an object for each key that has been used, named by the key's ID.
const std::string kKeyDirectory = kInternalDirectory + "keys/";
constexpr std::size_t kMaxCachedCiphers = 4096;
constexpr std::size_t kChunksPerRead = ObjectStore::kMaxReadBytes / Cipher::kSealedBytes - 1;
constexpr std::size_t kSealedBytesPerWrite = 1u << 20;

class EncryptingWriter final : public ObjectWriter {
 public:
  EncryptingWriter(std::unique_ptr<ObjectWriter> writer, const Cipher& cipher)
      : writer_(std::move(writer)),
        cipher_(cipher),
        sealed_(cipher.header().begin(), cipher.header().end()) {}

  void expect_size(std::uint64_t bytes) override { writer_->expect_size(bytes); }

  Result<void> write(ByteView bytes) override {
    while (!bytes.empty()) {
      const ByteView piece = bytes.first(std::min(bytes.size(), Cipher::kChunkBytes - chunk_.size()));
      chunk_.insert(chunk_.end(), piece.begin(), piece.end());
      bytes = bytes.subspan(piece.size());
      if (chunk_.size() < Cipher::kChunkBytes) break;
      cipher_.seal(chunks_++, chunk_, sealed_);
      chunk_.clear();
      if (sealed_.size() < kSealedBytesPerWrite) continue;
      TRY(writer_->write(sealed_));
      sealed_.clear();
    }
    return {};
  }

  Result<void> finish() override {
    cipher_.seal(chunks_++, chunk_, sealed_);
    TRY(writer_->write(sealed_));
    return writer_->finish();
  }

 private:
  const std::unique_ptr<ObjectWriter> writer_;
  const Cipher cipher_;
  Bytes sealed_;
  Bytes chunk_;
  std::uint64_t chunks_ = 0;
};

/// The name that the cipher authenticates. In a named point of version 0.2, it is relative to that point.
std::string_view name_in_own_backup(std::string_view key) {
  return key.starts_with(kCopiesDirectory) ? key.substr(key.find('/', kCopiesDirectory.size()) + 1) : key;
}

class EncryptingStore final : public ObjectStore {
 public:
  EncryptingStore(std::unique_ptr<ObjectStore> store, std::string root, const Result<Keys>& keys)
      : store_(std::move(store)),
        root_(std::move(root)),
        keys_(value_or(keys, {}, "key_file_status_ keeps the error")),
        key_file_status_(keys.has_value() ? Result<void>() : keys.error()) {}

  bool has_conditional_writes() const override { return store_->has_conditional_writes(); }

  Result<void> prepare_for_writing() override {
    TRY(key_file_status_);
    TRY(store_->prepare_for_writing());
    TRY(check_keys());
    is_prepared_ = true;
    return {};
  }

  Result<void> check_keys() override {
    TRY(key_file_status_);
    TRY_ASSIGN(const auto used, store_->list(kKeyDirectory, ""));
    bool is_listed = false;
    for (const ObjectInfo& object : used) {
      const auto id = parse_hex(std::string_view(object.key).substr(kKeyDirectory.size()));
      if (id && std::ranges::count(keys_, *id, &Key::id) == 0)
        return make_error(Errc::invalid_argument,
                          fmt::format("the backup is encrypted with the key {}; restart the node with a "
                                      "--backup-key-file that has this key",
                                      to_hex(*id)));
      is_listed = is_listed || (id && *id == keys_.front().id());
    }
    if (!keys_.empty() && used.empty()) TRY(refuse_plain_backup());
    is_key_listed_ = is_listed;
    return {};
  }

  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    TRY_ASSIGN(auto objects, store_->list(directory, after));
    if (!keys_.empty())
      for (ObjectInfo& object : objects) object.size = Cipher::content_size(object.size);
    return objects;
  }

  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    TRY(key_file_status_);
    if (keys_.empty()) {
      TRY_ASSIGN(const std::size_t size, store_->read_some(key, offset, out));
      // A pack begins with a user's file, but its readers have read a point before.
      const bool is_encrypted =
          offset == 0 && !key.starts_with(kTreeDirectory + "packs/") && Cipher::has_magic(out.first(size));
      if (!is_encrypted) return size;
      return missing_key_error(url() + " is encrypted; pass its key with --backup-key-file FILE");
    }
    for (std::size_t done = 0; done < out.size();) {
      TRY_ASSIGN(const std::size_t size, read_chunks(key, offset + done, out.subspan(done)));
      done += size;
      if (size == 0 || (offset + done) % Cipher::kChunkBytes != 0) return done;  // at the end, or finished
    }
    return out.size();
  }

  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t timestamp_ms,
                                               IfExists if_exists) override {
    TRY(key_file_status_);
    // Record the key only at the first data object, because every later primary must have each recorded key.
    if (!keys_.empty() && !is_key_listed_ && !key.starts_with(kInternalDirectory)) {
      TRY(store_->put(kKeyDirectory + to_hex(keys_.front().id()), as_bytes("used"), timestamp_ms,
                      IfExists::replace));
      is_key_listed_ = true;
    }
    TRY_ASSIGN(auto writer, store_->create(key, timestamp_ms, if_exists));
    if (keys_.empty()) return writer;
    return std::unique_ptr<ObjectWriter>(
        std::make_unique<EncryptingWriter>(std::move(writer), Cipher(keys_.front(), key)));
  }

  const std::string& url() const override { return store_->url(); }
  std::string level_directory(int level) const override { return store_->level_directory(level); }
  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    return store_->list_directories(directory);
  }
  Result<void> remove(const std::vector<std::string>& keys) override { return store_->remove(keys); }
  void cancel() override { store_->cancel(); }
  std::uint64_t requests() const override { return store_->requests(); }
  Result<std::string> find_way_to_destroy() override { return store_->find_way_to_destroy(); }
  Result<void> remove_former_versions(std::int64_t age_ms) override {
    return store_->remove_former_versions(age_ms);
  }
  std::uint64_t activity() const override { return store_->activity(); }
  void on_answer(const std::function<void()>& listener) override { store_->on_answer(listener); }

 private:
  /// Looks at one object below each of the first few directories, because the list of keys may have been
  /// lost.
  Result<void> refuse_plain_backup() {
    constexpr std::size_t kSamples = 3;
    TRY_ASSIGN(auto directories, store_->list_directories(""));
    std::erase(directories, kInternalDirectory.substr(0, kInternalDirectory.size() - 1));
    directories.resize(std::min(directories.size(), kSamples));
    bool has_plain = false;
    for (const std::string& directory : directories) {
      TRY_ASSIGN(const auto objects, store_->list(directory + "/", ""));
      const auto sample = std::ranges::max_element(objects, {}, &ObjectInfo::key);
      if (sample == objects.end() || sample->size < Cipher::kHeaderBytes) continue;
      std::array<std::byte, Cipher::kHeaderBytes> header{};
      TRY(store_->read(sample->key, 0, header));
      if (!Cipher::has_magic(header)) {
        has_plain = true;
        continue;
      }
      const auto cipher = Cipher::parse(keys_, header, root_ + sample->key, sample->key);
      if (cipher.has_value()) return {};
      if (cipher.error().code != Errc::corrupt) return with_context(sample->key, cipher.error());
    }
    if (!has_plain) return {};
    return make_error(
        Errc::invalid_argument,
        "the store has objects that are not encrypted; use a new URL for the encrypted backup (on an empty "
        "disk, with --restore-from OLD_URL --restore-unencrypted), or remove --backup-key-file");
  }

  /// Reads the chunks that `out` needs, up to the limit of one request. Returns 0 only at the object's end.
  Result<std::size_t> read_chunks(const std::string& key, std::uint64_t offset, ByteSpan out)
      EXCLUDES(mutex_) {
    const std::uint64_t first = offset / Cipher::kChunkBytes;
    const std::size_t skipped = offset % Cipher::kChunkBytes;
    const std::size_t chunks = std::min((skipped + out.size() - 1) / Cipher::kChunkBytes + 1, kChunksPerRead);
    // The request for the first chunk brings the header along.
    const std::size_t header_bytes = first == 0 ? Cipher::kHeaderBytes : 0;
    Bytes stored(header_bytes + chunks * Cipher::kSealedBytes);
    for (std::optional<Cipher> cached = first == 0 ? std::nullopt : find_cipher(key);; cached.reset()) {
      TRY_ASSIGN(
          const std::size_t size,
          store_->read_some(key, Cipher::kHeaderBytes + first * Cipher::kSealedBytes - header_bytes, stored));
      TRY_ASSIGN(const Cipher cipher, cached       ? *cached
                                      : first == 0 ? parse_header(key, ByteView(stored).first(size))
                                                   : read_header(key));
      const ByteSpan sealed = ByteSpan(stored).first(size).subspan(header_bytes);
      // Only a last chunk proves that the object ends.
      const bool is_cut = size < stored.size() && sealed.size() % Cipher::kSealedBytes == 0;
      const auto opened = is_cut ? make_error(Errc::corrupt, "it is truncated") : cipher.open(first, sealed);
      if (opened.has_error() && cached) continue;  // the object may have been replaced since then
      TRY(opened);
      const std::size_t length = std::min(out.size(), *opened - std::min(*opened, skipped));
      if (length != 0) std::memcpy(out.data(), &sealed[skipped], length);
      return length;
    }
  }

  Result<Cipher> read_header(const std::string& key) EXCLUDES(mutex_) {
    std::array<std::byte, Cipher::kHeaderBytes> header{};
    TRY(store_->read(key, 0, header));
    return parse_header(key, header);
  }

  Result<Cipher> parse_header(const std::string& key, ByteView header) EXCLUDES(mutex_) {
    // After prepare_for_writing(), the backup is known to be encrypted, so a plain object is corrupt. Before,
    // the user may have passed a key for a plain backup.
    if (!is_prepared_ && as_text(header).starts_with("LTX1"))
      return make_error(Errc::invalid_argument,
                        url() + "/" + key +
                            " is not encrypted; omit --backup-key-file if the backup is plain, or add "
                            "--restore-unencrypted to a node's --restore-from");
    auto cipher = Cipher::parse(keys_, header, root_ + key, name_in_own_backup(key));
    if (cipher.has_error())
      return cipher.error().code == Errc::corrupt ? cipher.error()
                                                  : with_context(url() + "/" + key, cipher.error());
    MutexLock lock(mutex_);
    if (ciphers_.size() == kMaxCachedCiphers) ciphers_.clear();
    ciphers_.insert_or_assign(key, *cipher);
    return cipher;
  }

  std::optional<Cipher> find_cipher(const std::string& key) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    const auto found = ciphers_.find(key);
    return found != ciphers_.end() ? std::optional(found->second) : std::nullopt;
  }

  const std::unique_ptr<ObjectStore> store_;
  const std::string root_;
  const Keys keys_;
  const Result<void> key_file_status_;  ///< the error of a key file that could not be read
  std::atomic<bool> is_prepared_{false};
  std::atomic<bool> is_key_listed_{false};  ///< the first one, in kKeyDirectory
  Mutex mutex_{"EncryptingStore"};
  std::unordered_map<std::string, Cipher> ciphers_ GUARDED_BY(mutex_);  ///< saves requests for headers
};

}  // namespace

std::unique_ptr<ObjectStore> with_encryption(std::unique_ptr<ObjectStore> store, std::string root,
                                             const Result<Keys>& keys) {
  return std::make_unique<EncryptingStore>(std::move(store), std::move(root), keys);
}

}  // namespace sluice::backup

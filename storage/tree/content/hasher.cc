#include "storage/tree/content/hasher.h"

#include <openssl/evp.h>

#include <cstring>

#include "base/check.h"
#include "base/os.h"

namespace sluice::storage {
namespace {

// OpenSSL uses the processor's SHA instructions where they exist.
Digest sha256(ByteView bytes) {
  static EVP_MD* const algorithm = EVP_MD_fetch(nullptr, "SHA256", nullptr);  // a lookup costs a microsecond
  Digest digest{};
  CHECK(EVP_Digest(bytes.data(), bytes.size(), reinterpret_cast<unsigned char*>(digest.data()), nullptr,
                   algorithm, nullptr) == 1);
  return digest;
}

Digest file_digest(std::uint64_t size, const GroupDigests& groups) {
  Bytes text(8);
  store_be<std::uint64_t>(text.data(), size);
  encode_group_digests(groups, text);
  return sha256(text);
}

}  // namespace

Digest block_digest(ByteView bytes) {
  constexpr std::size_t kStep = 256;
  static constexpr std::byte kZeros[kStep] = {};
  while (bytes.size() >= kStep && std::memcmp(bytes.last(kStep).data(), kZeros, kStep) == 0)
    bytes = bytes.first(bytes.size() - kStep);
  while (!bytes.empty() && bytes.back() == std::byte{0}) bytes = bytes.first(bytes.size() - 1);
  return bytes.empty() ? Digest{} : sha256(bytes);
}

void BlockDigests::set(std::size_t block, const Digest& digest) {
  CHECK(block < kGroupBlocks);
  if (digest == at(block)) return;
  digests.resize(std::max(digests.size(), block + 1));
  digests[block] = digest;
}

Digest BlockDigests::group_digest() const {
  return block_digest(bytes());
}

void set_digests(FileVersion& version, GroupDigests groups) {
  std::erase_if(groups, [&version](const auto& group) {
    return group.second == Digest{} || group.first >= version.group_count();
  });
  version.digest = file_digest(version.size, groups);
  version.groups = version.group_count() > 1 ? std::make_shared<GroupDigests>(std::move(groups)) : nullptr;
}

FileVersion with_unknown_content(FileVersion version) {
  store_be<std::uint64_t>(version.digest.data(), random_u64());
  return version;
}

bool has_valid_groups(const FileVersion& version) {
  return version.group_count() <= 1 ||
         (version.groups != nullptr && file_digest(version.size, *version.groups) == version.digest);
}

bool is_group_of(const FileVersion& version, std::uint64_t index, const BlockDigests& blocks) {
  if (version.group_count() > 1) return blocks.group_digest() == version.group_key(index);
  FileVersion found{.size = version.size};
  set_digests(found, {{0, blocks.group_digest()}});
  return found.digest == version.digest;
}

void Hasher::update(std::uint64_t offset, ByteView bytes) {
  CHECK(offset >= block_ * kBlockBytes + partial_.size());
  while (!bytes.empty()) {
    if (offset / kBlockBytes != block_) end_block();
    if (offset / kGroupBytes != block_ / kGroupBlocks) end_group();
    block_ = offset / kBlockBytes;
    const ByteView part =
        bytes.first(std::min<std::uint64_t>(bytes.size(), kBlockBytes - offset % kBlockBytes));
    if (part.size() == kBlockBytes) {
      blocks_.set(block_ % kGroupBlocks, block_digest(part));
    } else {
      partial_.resize(offset % kBlockBytes);
      partial_.insert(partial_.end(), part.begin(), part.end());
    }
    offset += part.size();
    bytes = bytes.subspan(part.size());
  }
}

void Hasher::end_block() {
  if (!partial_.empty()) blocks_.set(block_ % kGroupBlocks, block_digest(partial_));
  partial_.clear();
}

void Hasher::end_group() {
  if (!blocks_.digests.empty()) groups_[block_ / kGroupBlocks] = std::exchange(blocks_, {}).group_digest();
}

BlockDigests Hasher::finish_group() {
  CHECK(groups_.empty());
  end_block();
  return std::move(blocks_);
}

Digest Hasher::finish(std::uint64_t size) {
  end_block();
  end_group();
  return file_digest(size, groups_);
}

}  // namespace sluice::storage

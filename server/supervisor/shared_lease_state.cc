#include "server/supervisor/shared_lease_state.h"

#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <cerrno>

#include "base/log.h"
#include "storage/wal/write_stop.h"

namespace sluice::server {
namespace {

constexpr std::uint64_t kMagic = 0x314e47494552'4c53;  // identifies the layout and its version

}  // namespace

/// Stores become visible in program order. The state must survive a killed process, but not a power loss.
struct SharedLeaseState::Layout {
  std::atomic<std::uint64_t> magic;
  std::atomic<std::uint64_t> epoch;  ///< the lease's epoch, or 0 without a lease; stored last
  std::atomic<std::int64_t> expires_ns;
  std::atomic<std::uint32_t> writable;
  std::atomic<std::uint32_t> frozen;
  std::uint32_t identity_size;
  std::array<char, 2000> identity;
};

SharedLeaseState::Layout& SharedLeaseState::layout() const {
  return *reinterpret_cast<Layout*>(memory_.data());
}

Result<std::unique_ptr<SharedLeaseState>> SharedLeaseState::map(int file) {
  struct stat st{};
  if (::fstat(file, &st) != 0 || static_cast<std::size_t>(st.st_size) < sizeof(Layout))
    return make_error(Errc::unsupported, "the shared lease state has an unexpected size");
  void* const memory = ::mmap(nullptr, sizeof(Layout), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (memory == MAP_FAILED) return errno_error("map the shared lease state", errno);
  std::unique_ptr<SharedLeaseState> state(new SharedLeaseState(Mapping(memory, sizeof(Layout))));
  if (state->layout().magic != kMagic)
    return make_error(Errc::unsupported, "the shared lease state has an unknown format");
  return state;
}

Result<std::unique_ptr<SharedLeaseState>> SharedLeaseState::open(DescriptorStore& descriptors) {
  if (const UniqueFd left = descriptors.take(kName)) return map(left.get());
  const UniqueFd file(::memfd_create("sluice-lease-state", MFD_CLOEXEC));
  if (!file || ::ftruncate(file.get(), sizeof(Layout)) != 0)
    return errno_error("create the shared lease state", errno);
  if (::pwrite(file.get(), &kMagic, sizeof kMagic, 0) != static_cast<ssize_t>(sizeof kMagic))
    return errno_error("write the shared lease state", errno);
  TRY(descriptors.keep(kName, file.get()));
  return map(file.get());
}

void SharedLeaseState::note(const cluster::Lease* held) {
  Layout& to = layout();
  if (held == nullptr) {
    to.epoch = 0;
    return;
  }
  const std::uint64_t epoch = held->epoch().value();
  const bool renewed = epoch == to.epoch;
  if (!renewed) to.epoch = 0;
  to.expires_ns = std::chrono::nanoseconds(held->expires().time_since_epoch()).count();
  if (renewed) return;
  const std::string identity = held->identity();
  if (identity.empty() || identity.size() > to.identity.size()) return;
  identity.copy(to.identity.data(), identity.size());
  to.identity_size = static_cast<std::uint32_t>(identity.size());
  to.epoch = epoch;
}

std::optional<SharedLeaseState::HeldLease> SharedLeaseState::lease() const {
  const Layout& from = layout();
  const Epoch epoch(from.epoch);
  if (epoch == Epoch(0) || from.identity_size > from.identity.size()) return std::nullopt;
  return HeldLease{std::string(from.identity.data(), from.identity_size), epoch, ends()};
}

MonotonicTime SharedLeaseState::ends() const {
  return MonotonicTime(std::chrono::nanoseconds(layout().expires_ns));
}

void SharedLeaseState::set_writable(bool writable) {
  layout().writable = writable ? 1 : 0;
}
bool SharedLeaseState::writable() const {
  return layout().writable != 0;
}
void SharedLeaseState::set_frozen(bool frozen) {
  layout().frozen = frozen ? 1 : 0;
}
bool SharedLeaseState::frozen() const {
  return layout().frozen != 0;
}

void SharedLeaseState::stop_writers(const std::string& tree) {
  set_frozen(true);
  const auto frozen = storage::set_wals_immutable(tree, true);
  if (frozen.has_error())
    LOG_WARN(
        "cannot make the WALs immutable: {}. This is harmless on the plain I/O path; with --io native, stop "
        "the application",
        frozen.error().message);
  set_writable(false);
}

Result<void> SharedLeaseState::thaw(const std::string& tree, const std::set<std::string>& but) {
  if (!frozen()) return {};
  TRY(storage::set_wals_immutable(tree, false, but));
  set_frozen(!but.empty());
  return {};
}

}  // namespace sluice::server

// The volumes in the bucket. A name's first volume is its generation 1, and each removal begins the next one:
//
//   PREFIX/NAME/N/                    the backup of generation N
//   PREFIX/.volumes/NAME/N.removed    exists once that generation has been removed
//   PREFIX/.volumes/NAME/N.source     the options `from` and `at` with which it began, if it had any
#pragma once

#include <memory>
#include <string>

#include "backup/archive/archive.h"
#include "volumes/host.h"

namespace sluice::volumes {

/// All methods block on the bucket. Thread-safe.
class VolumeCatalog {
 public:
  /// Does not contact the bucket. `host` must outlive the result.
  static Result<VolumeCatalog> open(const VolumeHost& host);

  /// Lets this machine share the volumes. Errc::invalid_argument if the bucket has other data, or has volumes
  /// and the machine lacks their key. Errc::unsupported if the lease would not be safe there.
  Result<void> join() const;
  /// True if any generation of the volume has data.
  Result<bool> has_volume(const std::string& name) const { return has_data(name); }
  /// The generation that a new volume with this name uses.
  Result<unsigned> current_generation(const std::string& name) const;
  /// Returns the settings with which `generation` starts from the volume `from` at the time or point `at`.
  /// There are none if it has done so before. Errc::exists if it has other data.
  Result<Settings> choose_source(const std::string& name, unsigned generation, std::string from,
                                 const std::string& at) const;
  /// Only a lease time without a renewal shows that a holder is gone.
  enum class Expiry { ignored, awaited };
  /// The machine that holds the lease of `generation`, unless that is this machine or none.
  Result<std::string> other_holder(const std::string& name, unsigned generation, Expiry expiry) const;
  /// Like other_holder(), but also a machine that had the volume last, and has handed it back. After a
  /// take-over, that is still the former machine, even if it is this one.
  Result<std::string> last_other_holder(const std::string& name, unsigned generation) const;
  /// Keeps the backup.
  Result<void> mark_removed(const std::string& name, unsigned generation) const;
  /// Waits until no machine has the volume, or its holder has stopped it and uploaded everything. Meanwhile,
  /// it passes the size of the backup in bytes to `report` every few seconds. It has no time limit.
  Result<void> await_handing_back(const std::string& name, unsigned generation,
                                  FunctionRef<void(std::uint64_t)> report) const;
  /// Frees the lease of another machine, and waits until that machine must have noticed it.
  Result<void> take_over(const std::string& name, unsigned generation) const;
  /// Makes current_generation() fail with Errc::cancelled. Does not block.
  void cancel() const { records_->cancel(); }

 private:
  VolumeCatalog(const VolumeHost& host, Config shared) : host_(host), shared_(std::move(shared)) {}
  bool is_this_machine(const std::string& name, const std::string& holder_url) const;
  Result<std::unique_ptr<backup::ObjectStore>> open_with_keys(const std::string& directory) const;
  Result<bool> has_data(const std::string& directory) const;
  Result<std::unique_ptr<cluster::Leaser>> leaser_of(const std::string& name, unsigned generation) const;

  const VolumeHost& host_;
  Config shared_;
  std::shared_ptr<backup::ObjectStore> root_;     ///< only for listings
  std::shared_ptr<backup::ObjectStore> records_;  ///< PREFIX/.volumes
};

}  // namespace sluice::volumes

#pragma once

#include <functional>
#include <string>
#include <vector>

#include "backup/archive/catalog.h"
#include "backup/archive/database_point.h"
#include "backup/archive/inventory.h"
#include "backup/store/object_store.h"
#include "backup/store/store_errors.h"
#include "base/function_ref.h"
#include "storage/ltx/decoder.h"
#include "storage/ltx/encoder.h"

namespace sluice::backup {

/// Errc::corrupt, with the remedy, for the history at `url` that has not reached the `recorded` end of an
/// Inventory.
Error vanished_error(const std::string& url, std::uint64_t recorded);

/// Access to the objects of one database, in the layout of Litestream 0.5. Keeps no state. Thread-safe.
class Archive {
 public:
  /// `store` outlives the archive and its copies. `name` is empty if the store's root is the database's.
  Archive(ObjectStore& store, const std::string& name, const Inventory& inventory = {});

  /// The database's entry in that inventory.
  std::optional<Txid> recorded_head() const { return recorded_head_; }

  bool has_conditional_writes() const { return store_->has_conditional_writes(); }
  std::string url() const;
  std::string key(const Object& object) const;
  std::string url(const Object& object) const { return store_->url() + "/" + key(object); }
  /// Adds the object's URL to an error of its decoder.
  Error blame(const Object& object, const Error& error) const;

  Result<Catalog> list() const;
  /// The objects of level 0 above `txid`.
  Result<Catalog> list_uploads_after(Txid txid) const;
  /// Reads the object's header. The header is not verified against the file checksum.
  Result<DatabasePoint> read_point(const Object& object) const;
  /// Parses a header, and checks that it belongs to `object`.
  Result<DatabasePoint> point_of(const Object& object, const ltx::Header& header) const;
  /// Each read is one request.
  ltx::Source source(const Object& object) const;

  /// Creates the object that leads from before `min` to `point`. `add_pages` passes the pages to the encoder.
  /// Errc::exists if the object exists. The result's stored_ms is not set.
  Result<Object> write(int level, Txid min, const DatabasePoint& point,
                       FunctionRef<Result<void>(ltx::Encoder&)> add_pages) const;
  Result<void> remove(const std::vector<Object>& objects) const;
  /// See Catalog::add_thinning_mark().
  Result<void> write_thinning_mark(Txid txid, std::int64_t now_ms) const;
  Result<void> remove_thinning_marks(const std::set<Txid>& marks) const;
  /// The objects of this database among `listed`.
  Catalog to_catalog(const std::vector<ObjectInfo>& listed) const;

 private:
  std::string thinning_mark_prefix() const { return directory_ + "thinned-"; }

  ObjectStore* store_;
  std::string directory_;
  std::optional<Txid> recorded_head_;
};

/// True if `store` has objects of the database `name`. Unlike Archive::list(), it is cheap for a large
/// directory.
Result<bool> is_archive(ObjectStore& store, const std::string& name);

/// The names of the databases that have objects in `store`, sorted. Takes one request for each directory,
/// except for the databases that `is_known` accepts, which it does not return. If set, `visit` receives the
/// catalog of each one, on any thread.
Result<std::vector<std::string>> find_archives(
    ObjectStore& store, const std::function<bool(const std::string&)>& is_known = {},
    const std::function<Result<void>(const std::string&, const Catalog&)>& visit = {});

}  // namespace sluice::backup

#include "storage/replica/wal_switch.h"

#include "base/log.h"
#include "storage/sqlite/database_format.h"

namespace sluice::storage {

Bytes WalSwitch::logged_page_one() const {
  Bytes page(database_.page_size());
  if (files_.lock_and_read_page(Pgno(1), page).has_error()) page.clear();
  return page;
}

Result<void> WalSwitch::prepare(ByteView page_one) {
  if (!files_.has_private_wal() || !files_.accepts_appends()) return {};
  return page_one.empty() || sqlite::is_rollback_database(page_one) ? Result<void>() : share_wal();
}

bool WalSwitch::settle() {
  if (!context_.store.options().keep_rollback_mode || !files_.accepts_appends() || files_.health().failed())
    return true;
  const Bytes page_one = logged_page_one();
  if (page_one.empty()) return false;
  if (sqlite::is_rollback_database(page_one) == files_.has_private_wal()) return true;
  if (!files_.has_private_wal() && context_.access.has_clients(name_)) return false;
  const Result<void> switched = files_.has_private_wal() ? share_wal() : hide_wal();
  if (switched.has_error() && switched.error().code != Errc::busy)
    LOG_WARN("{}: cannot change its journal mode: {}", name_, switched.error().message);
  return switched.has_value();
}

Result<void> WalSwitch::share_wal() {
  constexpr int kReadersWaitMs = 1000;
  const auto create_wal = [this] { return context_.placement().reset_wal(name_, database_.page_size()); };
  TRY_ASSIGN(auto files, checkpointer_.release_for_switch(kReadersWaitMs, create_wal));
  TRY(files_.health().fail_on_error(files_.attach(std::move(files))));
  return files_.live().downgrade();
}

Result<void> WalSwitch::hide_wal() {
  const auto nothing = [] { return Result<void>(); };
  TRY_ASSIGN(auto files, checkpointer_.release_for_switch(0, nothing));
  TRY(files_.health().fail_on_error(context_.placement().remove_wal(name_)));
  TRY(files_.health().fail_on_error(files_.attach(std::move(files))));
  return files_.live().downgrade();
}

}  // namespace sluice::storage

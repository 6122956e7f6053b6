#include "server/access/secret_store.h"

#include "base/clock.h"
#include "base/log.h"

namespace sluice::server {
namespace {

// A member's data can win an election, so it must not come from a node that is trusted less.
Result<void> check_upstream(const net::Certificate& certificate) {
  if (may_be_member(certificate)) return {};
  return make_error(Errc::unavailable,
                    "its certificate lacks the role member, so a member does not follow it");
}

}  // namespace

Result<std::unique_ptr<SecretStore>> SecretStore::open(SecretFiles files) {
  std::unique_ptr<SecretStore> store(new SecretStore(std::move(files)));
  store->seen_ = store->loaded_ = read_for_comparison(store->files_);
  TRY(store->load());
  if (!store->files_.empty()) store->watcher_.schedule("", monotonic_now());
  return store;
}

std::shared_ptr<const Secrets> SecretStore::current() const {
  MutexLock lock(mutex_);
  return current_;
}

Result<void> SecretStore::load() {
  TRY_ASSIGN(Secrets secrets, Secrets::load(files_));
  const Result<void> valid = secrets.own.tls ? secrets.own.tls->check_certificate() : Result<void>();
  if (valid.has_error()) {
    const Error rejected = with_context("other nodes will reject " + files_.tls_certificate, valid.error());
    if (const auto previous = current(); previous && previous->own.tls->check_certificate()) return rejected;
    LOG_ERROR("{}", rejected.message);  // the application can still use its databases
  }
  if (secrets.own.tls && may_be_member(secrets.own.tls->certificate()))
    secrets.own.check_peer = check_upstream;
  MutexLock lock(mutex_);
  current_ = std::make_shared<const Secrets>(std::move(secrets));
  return {};
}

Result<void> SecretStore::reload() {
  MutexLock lock(reload_mutex_);
  Result<void> loaded = load();
  if (loaded.has_error())
    LOG_ERROR("keeping the previous certificates and tokens: {}", loaded.error().message);
  else
    LOG_INFO("{}", files_.empty() ? "there are no certificates or tokens to reload"
                                  : "reloaded the certificates and tokens");
  listener_();
  return loaded;
}

void SecretStore::on_reload(std::function<void()> listener) {
  MutexLock lock(reload_mutex_);
  listener_ = std::move(listener);
}

// A change must be seen twice, so that a certificate and its key can be replaced one after the other.
void SecretStore::compare_files() {
  constexpr Duration kInterval = std::chrono::seconds(1);
  constexpr Duration kSecondLook = std::chrono::milliseconds(200);
  const std::string before = std::exchange(seen_, read_for_comparison(files_));
  if (seen_ != loaded_ && seen_ == before) {
    loaded_ = seen_;
    ignore_error(reload(), "it logs its error");
  }
  watcher_.schedule("", deadline_in(seen_ == loaded_ ? kInterval : kSecondLook));
}

}  // namespace sluice::server

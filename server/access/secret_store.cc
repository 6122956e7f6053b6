#include "server/access/secret_store.h"

#include "base/clock.h"
#include "base/log.h"

namespace sluice::server {

Result<std::unique_ptr<SecretStore>> SecretStore::open(SecretFiles files) {
  std::unique_ptr<SecretStore> store(new SecretStore(std::move(files)));
  std::string loaded = read_for_comparison(store->files_);
  TRY(store->load());
  if (!store->files_.empty())
    store->watcher_ = std::thread([self = store.get(), loaded = std::move(loaded)] { self->watch(loaded); });
  return store;
}

SecretStore::~SecretStore() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  stopped_.notify_all();
  if (watcher_.joinable()) watcher_.join();
}

std::shared_ptr<const Secrets> SecretStore::current() const {
  MutexLock lock(mutex_);
  return current_;
}

// A certificate that peers will reject does not stop the node, whose application can still use its databases.
Result<void> SecretStore::load() {
  TRY_ASSIGN(Secrets secrets, Secrets::load(files_));
  if (secrets.own.tls) {
    if (const auto valid = secrets.own.tls->check_certificate(); valid.has_error())
      LOG_ERROR("other nodes will reject {}: {}", files_.tls_certificate, valid.error().message);
  }
  MutexLock lock(mutex_);
  current_ = std::make_shared<const Secrets>(std::move(secrets));
  return {};
}

void SecretStore::reload() {
  if (files_.empty()) return LOG_INFO("there are no certificates or tokens to reload");
  MutexLock lock(reload_mutex_);
  if (const Result<void> loaded = load(); loaded.has_error())
    return LOG_ERROR("keeping the previous certificates and tokens: {}", loaded.error().message);
  LOG_INFO("reloaded the certificates and tokens");
}

// A change must be seen twice, so that a certificate and its key can be replaced one after the other.
void SecretStore::watch(std::string loaded) {
  constexpr auto kInterval = std::chrono::seconds(1);
  constexpr auto kSettle = std::chrono::milliseconds(200);
  for (std::string seen = loaded;;) {
    {
      const MonotonicTime next = deadline_in(seen == loaded ? Duration(kInterval) : Duration(kSettle));
      MutexLock lock(mutex_);
      while (!stopping_ && stopped_.wait_until(mutex_, next)) {
      }
      if (stopping_) return;
    }
    const std::string before = std::exchange(seen, read_for_comparison(files_));
    if (seen == loaded || seen != before) continue;
    loaded = seen;
    reload();
  }
}

}  // namespace sluice::server

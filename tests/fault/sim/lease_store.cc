#include "tests/fault/sim/lease_store.h"

#include <atomic>
#include <thread>

#include "cluster/lease/document_leaser.h"
#include "config/config.h"
#include "tests/fault/sim/broken_lease.h"
#include "tests/fault/sim/network.h"

namespace sluice::sim {
namespace {

using cluster::Document;
using cluster::DocumentName;
using namespace std::chrono_literals;

/// One machine's client for the lease store.
class Client final : public cluster::DocumentStore {
 public:
  Result<Document> read(DocumentName name, MonotonicTime deadline) override {
    TRY(travel(deadline));
    Document document = store_.documents.read(name);
    TRY(travel(deadline));
    return document;
  }
  Result<std::string> write(DocumentName name, const Document& document, const cluster::LeaseView*,
                            MonotonicTime deadline) override {
    TRY(travel(deadline));
    std::string version = store_.documents.write(name, document);
    TRY(travel(deadline));
    if (version.empty()) return make_error(Errc::busy, "changed by another writer");
    return version;
  }
  Result<void> watch(const std::function<bool(const Document&)>&, MonotonicTime) override {
    return make_error(Errc::unsupported, "it does not tell of changes");
  }
  void cancel() override { cancelled_ = true; }

 private:
  /// Simulates one network trip. A lost message blocks until the deadline.
  Result<void> travel(MonotonicTime deadline) {
    Scheduler& scheduler = Scheduler::instance();
    const bool lost = scheduler.random(100) < store_.lost_percent;
    scheduler.sleep(Network::instance().latency());
    while (lost || store_.hangs || store_.without.contains(&scheduler.machine())) {
      if (cancelled_) break;
      if (system_clock().now() >= deadline)
        return make_error(Errc::deadline, "no answer from the lease store");
      std::this_thread::sleep_for(100ms);
    }
    return cancelled_ ? Result<void>(make_error(Errc::cancelled, "cancelled")) : Result<void>();
  }

  LeaseStore& store_ = LeaseStore::instance();
  std::atomic<bool> cancelled_{false};
};

}  // namespace

LeaseStore& LeaseStore::instance() {
  static auto* const store = new LeaseStore;
  return *store;
}

}  // namespace sluice::sim

namespace sluice {

Result<std::unique_ptr<cluster::Leaser>> make_leaser(const Config& node, const SecretSource&) {
  using namespace std::chrono_literals;
  cluster::DocumentLeaserOptions options;
  options.ttl = std::chrono::milliseconds(node.lease.ttl_ms);
  options.margin = options.ttl / 10;
  options.poll_interval = 200ms;
  const auto connect = []() -> std::unique_ptr<cluster::DocumentStore> {
    return std::make_unique<sim::Client>();
  };
  TRY_ASSIGN(auto leaser, cluster::make_document_leaser(connect, options));
  return sim::LeaseStore::instance().broken ? sim::make_broken_leaser(std::move(leaser)) : std::move(leaser);
}

}  // namespace sluice

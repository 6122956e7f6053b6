#include "cluster/lease/signed_store.h"

#include <algorithm>

#include "net/bucket/signature.h"

namespace sluice::cluster {
namespace {

constexpr std::string_view kSignatureMark = "\nsluice-signatures";

class SignedStore final : public DocumentStore {
 public:
  SignedStore(std::unique_ptr<DocumentStore> store, std::string place, DocumentKeySource keys)
      : store_(std::move(store)), place_(std::move(place)), keys_(std::move(keys)) {}

  Result<void> check(MonotonicTime deadline) override { return store_->check(deadline); }
  void cancel() override { store_->cancel(); }

  Result<Document> read(DocumentName name, MonotonicTime deadline) override {
    TRY_ASSIGN(const DocumentKeys keys, keys_());
    TRY_ASSIGN(Document document, store_->read(name, deadline));
    if (document.text.empty()) return document;
    const std::size_t end = std::min(document.text.rfind(kSignatureMark), document.text.size());
    const std::string signatures = document.text.substr(end);
    document.text.resize(end);
    const auto has_signed = [&](const std::string& key) {
      return signatures.find(signature(key, name, document.text)) != std::string::npos;
    };
    if (keys.accepted.empty() || std::ranges::any_of(keys.accepted, has_signed)) return document;
    return make_error(
        Errc::corrupt,
        fmt::format("the {} in {} is not signed with this node's backup key or token. Give all "
                    "members the same secrets. If they have them, someone else has written to the "
                    "bucket; see \"The lease is not signed\" in the troubleshooting guide",
                    noun(name), place_));
  }

  Result<std::string> write(DocumentName name, const Document& document, const LeaseView* view,
                            MonotonicTime deadline) override {
    TRY_ASSIGN(const DocumentKeys keys, keys_());
    Document stored = document;
    if (!keys.signing.empty()) stored.text += kSignatureMark;
    for (const std::string& key : keys.signing) stored.text += " " + signature(key, name, document.text);
    return store_->write(name, stored, view, deadline);
  }

 private:
  static const char* noun(DocumentName name) { return name == DocumentName::lease ? "lease" : "record"; }

  std::string signature(const std::string& key, DocumentName name, const std::string& text) const {
    return net::base64(
        net::hmac_sha256(key, fmt::format("sluice lease 1\n{}\n{}\n{}", place_, noun(name), text)));
  }

  const std::unique_ptr<DocumentStore> store_;
  const std::string place_;
  const DocumentKeySource keys_;
};

}  // namespace

std::unique_ptr<DocumentStore> with_signatures(std::unique_ptr<DocumentStore> store, std::string place,
                                               DocumentKeySource keys) {
  return std::make_unique<SignedStore>(std::move(store), std::move(place), std::move(keys));
}

}  // namespace sluice::cluster

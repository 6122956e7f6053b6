#include "cluster/lease/signed_store.h"

#include <gtest/gtest.h>

#include <map>

namespace sluice::cluster {
namespace {

using Objects = std::map<DocumentName, std::string>;

class OpenStore final : public DocumentStore {
 public:
  explicit OpenStore(Objects& objects) : objects_(objects) {}
  Result<Document> read(DocumentName name, MonotonicTime) override { return Document{objects_[name], "1"}; }
  Result<std::string> write(DocumentName name, const Document& document, const LeaseView*,
                            MonotonicTime) override {
    objects_[name] = document.text;
    return std::string("1");
  }
  Result<void> watch(const std::function<bool(const Document&)>&, MonotonicTime) override { return {}; }
  void cancel() override {}

 private:
  Objects& objects_;
};

class SignedStoreTest : public ::testing::Test {
 protected:
  std::unique_ptr<DocumentStore> open(const DocumentKeys& keys, const std::string& place) {
    return with_signatures(std::make_unique<OpenStore>(objects_), place, [keys] { return keys; });
  }
  void write(const std::vector<std::string>& keys) {
    ASSERT_TRUE(open({keys, {}}, "prod")->write(DocumentName::lease, {"text", ""}, nullptr, {}));
  }
  std::string read(const std::vector<std::string>& keys, const std::string& place = "prod",
                   DocumentName name = DocumentName::lease) {
    const Result<Document> document = open({{}, keys}, place)->read(name, {});
    return document.has_value() ? document->text : "refused";
  }

  Objects objects_;
};

TEST_F(SignedStoreTest, OneCommonKeyIsEnough) {
  write({"new", "old"});
  EXPECT_EQ(read({"old"}), "text");
  EXPECT_EQ(read({"other", "new"}), "text");
  EXPECT_EQ(read({}), "text");
  EXPECT_EQ(read({"other"}), "refused");
}

TEST_F(SignedStoreTest, OnlyAnEmptyDocumentNeedsNoSignature) {
  EXPECT_EQ(read({"key"}), "");
  write({});
  EXPECT_EQ(objects_[DocumentName::lease], "text");
  EXPECT_EQ(read({"key"}), "refused");
}

TEST_F(SignedStoreTest, SignatureCoversTheTextItsNameAndItsPlace) {
  write({"key"});
  const std::string stored = objects_[DocumentName::lease];
  EXPECT_EQ(read({"key"}, "staging"), "refused");
  objects_[DocumentName::record] = stored;
  EXPECT_EQ(read({"key"}, "prod", DocumentName::record), "refused");
  for (const std::string& forged : {"n" + stored.substr(1), "more " + stored, stored + stored}) {
    objects_[DocumentName::lease] = forged;
    EXPECT_EQ(read({"key"}), "refused") << forged;
  }
}

}  // namespace
}  // namespace sluice::cluster

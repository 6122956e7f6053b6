// A fake S3 with the features that leases need: GET, conditional PUT and verification of AWS Signature
// Version 4. Unlike S3, it rejects unconditional writes.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "base/mutex.h"
#include "tests/support/fake_http_server.h"

namespace sluice::testing {

/// The PUT preconditions that the store enforces.
enum class Conditions {
  all,
  none,      ///< ignores them
  only_new,  ///< If-None-Match, but ignores If-Match
  no_match,  ///< If-None-Match, but If-Match always fails
  refused,   ///< 501 NotImplemented
};

/// Thread-safe. Has one bucket, "bucket", in region "eu-test-1", by path and by host name.
class FakeS3 {
 public:
  static constexpr const char* kKeyId = "AKIDEXAMPLE";
  static constexpr const char* kSecret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";

  FakeS3();
  FakeHttpServer& server() { return *server_; }
  void set_conditions(Conditions conditions);
  /// Requires this token in requests. If it is empty, requests must have no token.
  void set_session_token(std::string token);
  /// Answers the next `count` conditional writes with 409, as during a concurrent write.
  void conflict_next(int count);
  void remove_all();
  std::string content(const std::string& key) const;  ///< empty: no such object

 private:
  FakeResponse answer(const FakeRequest& request);
  FakeResponse put(const std::string& key, const FakeRequest& request) REQUIRES(mutex_);
  std::string fault_of_signature(const FakeRequest& request) const REQUIRES(mutex_);

  mutable Mutex mutex_;
  Conditions conditions_ GUARDED_BY(mutex_) = Conditions::all;
  std::string session_token_ GUARDED_BY(mutex_);
  int conflicts_ GUARDED_BY(mutex_) = 0;
  std::map<std::string, std::string> objects_ GUARDED_BY(mutex_);
  std::unique_ptr<FakeHttpServer> server_;  ///< declared last because its threads use the other members
};

}  // namespace sluice::testing

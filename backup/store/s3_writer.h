#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "backup/store/object_store.h"
#include "backup/store/s3_connection.h"

namespace sluice::backup {

/// Writes a small object with one PUT, and a large one as a multipart upload with concurrent parts.
class S3Writer final : public ObjectWriter {
 public:
  using Fields = std::map<std::string, std::string>;
  struct Headers {
    Fields object;                    ///< for the request that begins the object
    Fields part;                      ///< for every request with content
    Fields condition;                 ///< for the request that makes the object visible
    bool emulates_condition = false;  ///< see S3Connection::create_once()
  };

  S3Writer(S3Connection& connection, std::string key, Headers headers)
      : connection_(connection), key_(std::move(key)), headers_(std::move(headers)) {}
  ~S3Writer() override;

  Result<void> write(ByteView bytes) override;
  Result<void> finish() override;

 private:
  std::size_t part_bytes() const;
  Result<void> send_last(net::S3Request request);
  Result<void> send_part() EXCLUDES(mutex_);
  /// Returns the ETags of all parts.
  Result<std::vector<std::string>> await_parts() EXCLUDES(mutex_);

  S3Connection& connection_;
  const std::string key_;
  const Headers headers_;
  std::string buffer_;
  std::string upload_id_;  ///< empty unless a multipart upload is unfinished
  std::size_t parts_ = 0;

  Mutex mutex_;
  CondVar part_done_;
  std::size_t running_ GUARDED_BY(mutex_) = 0;
  std::vector<std::string> etags_ GUARDED_BY(mutex_);
  std::optional<Error> error_ GUARDED_BY(mutex_);
};

}  // namespace sluice::backup

#include "backup/store/s3_writer.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "net/s3/xml.h"

namespace sluice::backup {
namespace {

S3Writer::Fields combined(S3Writer::Fields first, const S3Writer::Fields& second) {
  first.insert(second.begin(), second.end());
  return first;
}

}  // namespace

S3Writer::~S3Writer() {
  (void)await_parts();
  if (!upload_id_.empty()) (void)connection_.send({"DELETE", key_, {{"uploadId", upload_id_}}});
}

// S3 allows 10,000 parts. They grow after the first 16 GiB, so that an object can reach 1.1 TiB.
std::size_t S3Writer::part_bytes() const {
  constexpr std::size_t kFirstPartBytes = 8u << 20;
  return kFirstPartBytes << (parts_ < 2000 ? 0 : std::min<std::size_t>(parts_ / 1000 - 1, 5));
}

Result<void> S3Writer::write(ByteView bytes) {
  while (!bytes.empty()) {
    if (buffer_.size() == part_bytes()) TRY(send_part());
    const std::size_t n = std::min(bytes.size(), part_bytes() - buffer_.size());
    if (buffer_.size() + n > part_bytes() / 8) buffer_.reserve(part_bytes());
    buffer_.append(as_text(bytes.first(n)));
    bytes = bytes.subspan(n);
  }
  return {};
}

Result<void> S3Writer::send_part() {
  if (upload_id_.empty()) {
    TRY_ASSIGN(const auto begun,
               connection_.send({"POST", key_, {{"uploads", ""}}, combined(headers_.object, headers_.part)}));
    upload_id_ = net::XmlElement::parse(begun.body).find("UploadId");
    if (upload_id_.empty())
      return make_error(Errc::unavailable, "the S3 store did not begin a multipart upload");
  }
  const std::size_t index = parts_++;
  {
    MutexLock lock(mutex_);
    if (error_) return *error_;
    etags_.resize(parts_);
    ++running_;
  }
  const auto request = std::make_shared<net::S3Request>(
      net::S3Request{"PUT",
                     key_,
                     {{"partNumber", std::to_string(parts_)}, {"uploadId", upload_id_}},
                     headers_.part,
                     std::exchange(buffer_, {})});
  connection_.post_part([this, index, request] {
    auto response = connection_.send(std::move(*request));
    MutexLock lock(mutex_);
    if (response.has_value()) etags_[index] = response->headers["etag"];
    if (response.has_error() && !error_) error_ = response.error();
    --running_;
    part_done_.notify_all();
  });
  return {};
}

Result<std::vector<std::string>> S3Writer::await_parts() {
  MutexLock lock(mutex_);
  while (running_ != 0) part_done_.wait(mutex_);  // each request has timeouts
  if (error_) return *error_;
  return etags_;
}

Result<void> S3Writer::send_last(net::S3Request request) {
  if (headers_.emulates_condition) return connection_.create_once(std::move(request));
  TRY(connection_.send(std::move(request)));
  return {};
}

Result<void> S3Writer::finish() {
  const Fields last_headers = combined(headers_.part, headers_.condition);
  if (upload_id_.empty())
    return send_last({"PUT", key_, {}, combined(headers_.object, last_headers), std::move(buffer_)});
  TRY(send_part());
  TRY_ASSIGN(const auto etags, await_parts());
  std::string body = "<CompleteMultipartUpload>";
  for (std::size_t i = 0; i < etags.size(); ++i)
    body += fmt::format("<Part><PartNumber>{}</PartNumber><ETag>{}</ETag></Part>", i + 1,
                        net::xml_escape(etags[i]));
  body += "</CompleteMultipartUpload>";
  TRY(send_last({"POST",
                 key_,
                 {{"uploadId", upload_id_}},
                 combined({{"content-type", "application/xml"}}, last_headers),
                 std::move(body)}));
  upload_id_.clear();
  return {};
}

}  // namespace sluice::backup

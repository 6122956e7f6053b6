#include "net/http_client.h"

#include <curl/curl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cctype>
#include <cstdlib>
#include <set>
#include <utility>

#include "base/check.h"
#include "base/mutex.h"
#include "base/os.h"
#include "base/owned.h"
#include "net/url/url.h"

namespace sluice::net {
namespace {

using std::chrono::milliseconds;

constexpr std::size_t kIdleChannels = 16;
constexpr std::size_t kLargeBody = 4u << 20;
constexpr long kLargeBuffer = 256 * 1024;  ///< bytes per read; the default is 16 KiB
constexpr std::size_t kShownBody = 300;    ///< bytes of a response in an error message

constexpr std::size_t kLargeRequestBytes = 1u << 20;

using Easy = Owned<CURL, curl_easy_cleanup>;
using Multi = Owned<CURLM, curl_multi_cleanup>;  ///< one call at a time; keeps its connections for the next
using Headers = Owned<curl_slist, curl_slist_free_all>;

/// The file with the system's certificate authorities, or nullptr. libcurl knows only the path of the
/// distribution that has built it, and ignores SSL_CERT_FILE.
const char* system_authorities() {
  if (const char* const chosen = std::getenv("SSL_CERT_FILE"); chosen != nullptr && *chosen != 0)
    return chosen;
  for (const char* const path : {"/etc/ssl/certs/ca-certificates.crt",  // Debian, Ubuntu, Alpine, Arch
                                 "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  // RHEL, Fedora
                                 "/etc/pki/tls/certs/ca-bundle.crt",                   // their older name
                                 "/etc/ssl/ca-bundle.pem",                             // SUSE
                                 "/etc/ssl/cert.pem"}) {
    if (::access(path, R_OK) == 0) return path;
  }
  return nullptr;
}

/// One request in progress and the response so far.
struct Transfer {
  explicit Transfer(const HttpRequest& to_send) : request(to_send), shown(redact_url(to_send.url)) {}

  const HttpRequest& request;
  const std::string shown;  ///< the URL for messages
  std::size_t max_body = 0;
  const std::function<bool(std::string_view)>* line = nullptr;  ///< set by stream()

  HttpResponse response;
  std::size_t header_bytes = 0;
  int sent = 0;  ///< how often the request was written to a connection
  std::uint64_t upload_size = 0;
  std::uint64_t uploaded = 0;
  std::uint64_t downloaded = 0;
  curl_off_t sent_bytes = 0;
  std::uint64_t competing_bytes = 0;  ///< if its body is large: the peak of CurlClient::large_bytes_
  MonotonicTime last_progress = monotonic_now();
  Result<void> file_io;  ///< of upload_fd and download_fd
  bool too_large = false;
  bool line_ended_it = false;
  std::array<char, CURL_ERROR_SIZE> detail{};
  Headers headers;
  const Easy easy{curl_easy_init()};  ///< destroyed first, because libcurl points to the other members

  long status() const {
    long status = 0;
    curl_easy_getinfo(easy.get(), CURLINFO_RESPONSE_CODE, &status);
    return status;
  }
  /// How much longer an answer may take. A proxy can accept all large bodies at once, and pass them on at
  /// only 250 kB a second. No progress shows meanwhile, and a repetition would only lengthen its queue.
  Duration relay_time() const {
    const bool awaits_answer =
        static_cast<std::uint64_t>(sent_bytes) >= request.body.size() && status() < 200;
    return std::chrono::microseconds(awaits_answer ? 4 * competing_bytes : 0);
  }
  /// libcurl sends a body in memory without a callback.
  void note_sent_bytes() {
    const curl_off_t before = sent_bytes;
    curl_easy_getinfo(easy.get(), CURLINFO_SIZE_UPLOAD_T, &sent_bytes);
    if (sent_bytes != before) last_progress = monotonic_now();
  }
};

/// libcurl resends a request when a reused connection turns out to be closed. The server may have executed it
/// already, so only GET and HEAD may be resent.
int before_sending(void* user, char*, char*, int, int) {
  auto& transfer = *static_cast<Transfer*>(user);
  const std::string& method = transfer.request.method;
  if (transfer.sent > 0 && method != "GET" && method != "HEAD") return CURL_PREREQFUNC_ABORT;
  ++transfer.sent;
  transfer.last_progress = monotonic_now();
  return CURL_PREREQFUNC_OK;
}

/// Without SOCK_CLOEXEC, child processes would inherit libcurl's sockets. Without a limit on unsent bytes,
/// the kernel takes megabytes at once, and an upload on a slow link seems to make no progress.
curl_socket_t open_socket(void*, curlsocktype, curl_sockaddr* address) {
  constexpr int kMaxUnsentBytes = 128 * 1024;
  const int fd = ::socket(address->family, address->socktype | SOCK_CLOEXEC, address->protocol);
  (void)::setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &kMaxUnsentBytes, sizeof kMaxUnsentBytes);
  return fd;
}

std::size_t on_header(char* data, std::size_t, std::size_t size, void* user) {
  auto& transfer = *static_cast<Transfer*>(user);
  transfer.last_progress = monotonic_now();
  transfer.header_bytes += size;
  if (transfer.header_bytes > transfer.max_body) {
    transfer.too_large = true;
    return 0;
  }
  std::string_view text(data, size);
  if (text.starts_with("HTTP/")) transfer.response.headers.clear();  // after a "100 Continue"
  const std::size_t colon = text.find(':');
  if (colon == std::string_view::npos) return size;
  std::string name(text.substr(0, colon));
  std::transform(name.begin(), name.end(), name.begin(), [](unsigned char c) { return std::tolower(c); });
  text.remove_prefix(colon + 1);
  const std::size_t first = text.find_first_not_of(" \t");
  const std::size_t last = text.find_last_not_of(" \t\r\n");
  transfer.response.headers[name] = first == std::string_view::npos || last == std::string_view::npos
                                        ? ""
                                        : text.substr(first, last - first + 1);
  return size;
}

/// Delivers the complete lines. Returns false if the callback wants no more.
bool give_lines(Transfer& transfer) {
  std::string& rest = transfer.response.body;
  std::size_t begin = 0;
  for (std::size_t end; (end = rest.find('\n', begin)) != std::string::npos; begin = end + 1) {
    std::string_view line(rest.data() + begin, end - begin);
    if (line.ends_with('\r')) line.remove_suffix(1);
    if (!(*transfer.line)(line)) return false;
  }
  rest.erase(0, begin);
  return true;
}

std::size_t on_body(char* data, std::size_t, std::size_t size, void* user) {
  auto& transfer = *static_cast<Transfer*>(user);
  transfer.last_progress = monotonic_now();
  if (const int fd = transfer.request.download_fd; fd >= 0 && transfer.status() == 200) {
    transfer.file_io =
        write_full(fd, transfer.downloaded, std::as_bytes(std::span(data, size)), "the download");
    transfer.downloaded += size;
    curl_off_t total = 0;
    curl_easy_getinfo(transfer.easy.get(), CURLINFO_CONTENT_LENGTH_DOWNLOAD_T, &total);
    if (transfer.request.progress)
      transfer.request.progress(transfer.downloaded,
                                static_cast<std::uint64_t>(std::max<curl_off_t>(total, 0)));
    return transfer.file_io ? size : 0;
  }
  if (transfer.response.body.size() + size > transfer.max_body) {
    transfer.too_large = true;
    return 0;
  }
  transfer.response.body.append(data, size);
  if (const HttpRequest& request = transfer.request;
      request.progress && request.upload_fd < 0 && request.download_fd < 0)
    request.progress(transfer.response.body.size(), 0);
  if (transfer.line == nullptr || transfer.status() != 200) return size;
  transfer.line_ended_it = !give_lines(transfer);
  return transfer.line_ended_it ? 0 : size;
}

std::size_t on_upload(char* data, std::size_t, std::size_t capacity, void* user) {
  auto& transfer = *static_cast<Transfer*>(user);
  const std::span piece(data, std::min<std::uint64_t>(capacity, transfer.upload_size - transfer.uploaded));
  transfer.file_io =
      read_full(transfer.request.upload_fd, transfer.uploaded, std::as_writable_bytes(piece), "the upload");
  transfer.uploaded += piece.size();
  if (transfer.request.progress) transfer.request.progress(transfer.uploaded, transfer.upload_size);
  transfer.last_progress = monotonic_now();
  return transfer.file_io ? piece.size() : CURL_READFUNC_ABORT;
}

long curl_wait_ms(MonotonicTime deadline) {
  const auto left = std::chrono::ceil<milliseconds>(deadline - monotonic_now()).count();
  return static_cast<long>(std::clamp<std::int64_t>(left, 0, 3'600'000));
}

/// A second transfer of a request whose first transfer makes no progress. The first one goes on, so a server
/// that is only slow answers as early as it would have otherwise.
struct Repetition : Transfer {
  Repetition(const HttpRequest& to_send, CURLM* channel) : Transfer(to_send), multi(channel) {}
  ~Repetition() { curl_multi_remove_handle(multi, easy.get()); }
  /// A server may refuse the request only because it is still executing the first one.
  bool has_answer() const {
    const bool is_busy = status() == 408 || status() == 409 || status() == 429;
    return !is_busy && status() < (request.method == "POST" ? 300 : 500);
  }

  CURLM* const multi;
};

class CurlClient final : public HttpClient {
 public:
  explicit CurlClient(HttpClientOptions options) : options_(std::move(options)) {}

  Result<HttpResponse> send(const HttpRequest& request, MonotonicTime deadline) override {
    Transfer transfer(request);
    if (request.body.size() >= kLargeRequestBytes)
      transfer.competing_bytes = large_bytes_ += request.body.size();
    const Result<CURLcode> ended = run(transfer, deadline);
    if (transfer.competing_bytes != 0) large_bytes_ -= request.body.size();
    TRY_ASSIGN(const CURLcode code, ended);
    if (code == kDeadlinePassed) {
      return make_error(Errc::deadline, transfer.shown + " did not answer in time" +
                                            (transfer.sent == 0 ? ": no connection was made" : ""));
    }
    if (code != CURLE_OK) return failure(code, transfer);
    return std::move(transfer.response);
  }

  Result<void> stream(const HttpRequest& request, MonotonicTime deadline,
                      const std::function<bool(std::string_view)>& line) override {
    Transfer transfer(request);
    transfer.line = &line;
    TRY_ASSIGN(const CURLcode code, run(transfer, deadline));
    if (transfer.line_ended_it || code == kDeadlinePassed) return {};
    const long status = transfer.status();
    if (transfer.too_large || status == 0) return failure(code, transfer);
    if (status != 200) {
      return make_error(Errc::unavailable, transfer.shown + " answered " + std::to_string(status) + ": " +
                                               transfer.response.body.substr(0, kShownBody));
    }
    // The caller reconnects in any case. A line that a broken connection cut short is dropped.
    if (code == CURLE_OK && !transfer.response.body.empty()) line(transfer.response.body);
    return {};
  }

  void cancel() override {
    const MutexLock lock(mutex_);
    cancelled_ = true;
    for (CURLM* multi : busy_) curl_multi_wakeup(multi);
  }

 private:
  static constexpr CURLcode kDeadlinePassed = CURLE_OPERATION_TIMEDOUT;

  static Error failure(CURLcode code, const Transfer& transfer) {
    if (transfer.too_large) {
      return make_error(Errc::too_large, "the answer of " + transfer.shown + " is longer than " +
                                             std::to_string(transfer.max_body) + " bytes");
    }
    std::string why = transfer.detail[0] != 0 ? transfer.detail.data() : curl_easy_strerror(code);
    if (code == CURLE_ABORTED_BY_CALLBACK) why = "the connection was closed";
    if (code == CURLE_PEER_FAILED_VERIFICATION || code == CURLE_SSL_CACERT_BADFILE ||
        code == CURLE_SSL_CERTPROBLEM)
      why += "; check the certificate and key files";
    if (code == CURLE_SSL_CONNECT_ERROR) why += "; check that the server uses TLS";
    if (code == CURLE_COULDNT_CONNECT)
      why = "refused or unreachable; check the address and that the server runs";
    const char* const what = transfer.status() >= 200 ? "incomplete answer from " : "no answer from ";
    return {Errc::unavailable,
            (transfer.sent == 0 ? "no connection was made to " : what) + transfer.shown + ": " + why,
            code == CURLE_PEER_FAILED_VERIFICATION ? EKEYREJECTED : 0};
  }

  static Error cancelled(const Transfer& transfer) {
    return make_error(Errc::cancelled, "the request to " + transfer.shown + " was cancelled");
  }

  Result<CURLcode> run(Transfer& transfer, MonotonicTime deadline) {
    TRY_ASSIGN(const Url url, parse_url(transfer.request.url));
    if (transfer.request.upload_fd >= 0) {
      TRY_ASSIGN(transfer.upload_size, file_size(transfer.request.upload_fd, "the upload"));
    }
    Multi multi = take_channel();
    if (multi == nullptr) return cancelled(transfer);
    start(multi.get(), transfer, url, deadline);
    const CURLcode code = drive(multi.get(), transfer, url, deadline);
    curl_multi_remove_handle(multi.get(), transfer.easy.get());
    const bool ended = cancelled_;
    give_back(std::move(multi));
    if (code == kDeadlinePassed && ended) return cancelled(transfer);
    TRY(transfer.file_io);
    return code;
  }

  /// Returns `deadline`, or the timeout of the transfer's current phase if that comes first.
  MonotonicTime phase_deadline(const Transfer& transfer, MonotonicTime deadline) const {
    auto timeout = options_.stall_timeout;
    if (transfer.uploaded == transfer.upload_size && transfer.status() < 200)
      timeout = options_.response_timeout;
    if (timeout) *timeout += transfer.relay_time();
    if (transfer.sent == 0) timeout = options_.connect_timeout;
    return timeout ? std::min(deadline, transfer.last_progress + *timeout) : deadline;
  }

  /// Runs the transfer to its end. Returns kDeadlinePassed after a timeout or cancel().
  CURLcode drive(CURLM* multi, Transfer& transfer, const Url& url, MonotonicTime deadline) {
    constexpr auto kAskInterval = std::chrono::seconds(3);
    MonotonicTime asked{};
    MonotonicTime repeated{};
    std::optional<Repetition> second;
    std::optional<Duration> patience = options_.repeat_after;
    if (patience) *patience += std::chrono::microseconds(transfer.request.body.size() / 2);  // 2 MB a second
    CHECK(!patience || (transfer.line == nullptr &&
                        std::max(transfer.request.download_fd, transfer.request.upload_fd) < 0));
    while (!cancelled_) {
      int running = 0;
      if (curl_multi_perform(multi, &running) != CURLM_OK) return CURLE_FAILED_INIT;
      for (int left = 0; const CURLMsg* message = curl_multi_info_read(multi, &left); second.reset()) {
        const bool is_first = message->easy_handle == transfer.easy.get();
        if (!is_first && (message->data.result != CURLE_OK || !second->has_answer())) continue;
        if (!is_first) transfer.response = std::move(second->response);
        transfer.response.status = static_cast<int>(is_first ? transfer.status() : second->status());
        return message->data.result;
      }
      transfer.note_sent_bytes();
      if (transfer.competing_bytes != 0)
        transfer.competing_bytes = std::max(transfer.competing_bytes, large_bytes_.load());
      if (transfer.last_progress > repeated) second.reset();  // it would only take bandwidth now
      if (second) second->note_sent_bytes();
      long wait_ms = curl_wait_ms(phase_deadline(transfer, deadline));
      if (patience) {
        const MonotonicTime moved =
            second ? second->last_progress : std::max(transfer.last_progress, repeated);
        const long until_repetition_ms =
            curl_wait_ms(std::min(deadline, moved + *patience + transfer.relay_time()));
        if (until_repetition_ms == 0 && wait_ms != 0) {
          start(multi, second.emplace(transfer.request, multi), url, deadline);
          curl_easy_setopt(second->easy.get(), CURLOPT_FRESH_CONNECT, 1L);
          repeated = monotonic_now();
          *patience *= 2;
          continue;
        }
        // A repetition that makes progress outlives the timeout of the first transfer.
        wait_ms = second ? until_repetition_ms : std::min(wait_ms, until_repetition_ms);
      }
      if (wait_ms == 0) break;
      if (options_.keep_waiting && transfer.sent != 0) {
        wait_ms = std::min(wait_ms, curl_wait_ms(std::max(asked, transfer.last_progress) + kAskInterval));
        if (wait_ms == 0) {
          if (!options_.keep_waiting()) break;
          asked = monotonic_now();
        }
      }
      if (curl_multi_poll(multi, nullptr, 0, static_cast<int>(wait_ms), nullptr) != CURLM_OK)
        return CURLE_FAILED_INIT;
    }
    return kDeadlinePassed;
  }

  void start(CURLM* multi, Transfer& transfer, const Url& url, MonotonicTime deadline) const {
    const HttpRequest& request = transfer.request;
    CURL* easy = transfer.easy.get();
    CHECK(easy != nullptr);
    transfer.max_body = options_.max_body;
    const auto set = [easy](CURLoption option, auto value) {
      CHECK(curl_easy_setopt(easy, option, value) == CURLE_OK);
    };
    set(CURLOPT_URL, request.url.c_str());
    set(CURLOPT_NOSIGNAL, 1L);
    set(CURLOPT_QUICK_EXIT, 1L);  // does not wait for a name lookup that hangs
    set(CURLOPT_PROTOCOLS_STR, "http,https");
    set(CURLOPT_HTTP_VERSION, static_cast<long>(CURL_HTTP_VERSION_1_1));
    set(CURLOPT_PATH_AS_IS, 1L);
    if (options_.max_body > kLargeBody) set(CURLOPT_BUFFERSIZE, kLargeBuffer);
    if (!options_.use_proxy || url.address.loopback()) set(CURLOPT_PROXY, "");
    if (!options_.unix_socket.empty()) set(CURLOPT_UNIX_SOCKET_PATH, options_.unix_socket.c_str());
    // libcurl divides this time among the host's addresses.
    set(CURLOPT_CONNECTTIMEOUT_MS, std::max(1L, curl_wait_ms(phase_deadline(transfer, deadline))));
    set(CURLOPT_DNS_CACHE_TIMEOUT, 0L);  // every new connection resolves the name again
    set(CURLOPT_TCP_KEEPALIVE, 1L);
    set(CURLOPT_TCP_KEEPIDLE, 5L);
    set(CURLOPT_TCP_KEEPINTVL, 5L);
    set(CURLOPT_CA_CACHE_TIMEOUT, 60L);
    if (!options_.ca_file.empty()) {
      set(CURLOPT_CAINFO, options_.ca_file.c_str());
    } else if (const char* const authorities = system_authorities()) {
      set(CURLOPT_CAINFO, authorities);
    }
    if (!options_.cert_file.empty()) set(CURLOPT_SSLCERT, options_.cert_file.c_str());
    if (!options_.key_file.empty()) set(CURLOPT_SSLKEY, options_.key_file.c_str());
    if (options_.tls) set_tls(options_.tls->pem(), easy);

    set(CURLOPT_OPENSOCKETFUNCTION, &open_socket);
    set(CURLOPT_ERRORBUFFER, transfer.detail.data());
    set(CURLOPT_PREREQFUNCTION, &before_sending);
    set(CURLOPT_PREREQDATA, &transfer);
    set(CURLOPT_HEADERFUNCTION, &on_header);
    set(CURLOPT_HEADERDATA, &transfer);
    set(CURLOPT_WRITEFUNCTION, &on_body);
    set(CURLOPT_WRITEDATA, &transfer);

    const bool has_body = !request.body.empty() || request.method == "POST" || request.method == "PUT";
    if (request.upload_fd >= 0) {
      set(CURLOPT_UPLOAD, 1L);
      set(CURLOPT_INFILESIZE_LARGE, static_cast<curl_off_t>(transfer.upload_size));
      set(CURLOPT_READFUNCTION, &on_upload);
      set(CURLOPT_READDATA, &transfer);
    } else if (has_body) {
      set(CURLOPT_POSTFIELDSIZE_LARGE, static_cast<curl_off_t>(request.body.size()));
      set(CURLOPT_POSTFIELDS, request.body.c_str());
    } else if (request.method == "HEAD") {
      set(CURLOPT_NOBODY, 1L);
    }
    set(CURLOPT_MAX_SEND_SPEED_LARGE, static_cast<curl_off_t>(request.upload_limit));
    set(CURLOPT_CUSTOMREQUEST, request.method.c_str());
    transfer.headers = set_headers(request, has_body, easy);
    CHECK(curl_multi_add_handle(multi, easy) == CURLM_OK);
  }

  static void set_tls(const TlsPem& pem, CURL* easy) {
    const auto set = [easy](CURLoption option, const std::string& text) {
      curl_blob blob{const_cast<char*>(text.data()), text.size(), CURL_BLOB_COPY};
      if (!text.empty()) CHECK(curl_easy_setopt(easy, option, &blob) == CURLE_OK);
    };
    set(CURLOPT_CAINFO_BLOB, pem.authority);
    set(CURLOPT_SSLCERT_BLOB, pem.certificate);
    set(CURLOPT_SSLKEY_BLOB, pem.key);
    // Otherwise libcurl also trusts the system's authorities.
    curl_easy_setopt(easy, CURLOPT_CAINFO, nullptr);
    curl_easy_setopt(easy, CURLOPT_CAPATH, nullptr);
  }

  static Headers set_headers(const HttpRequest& request, bool has_body, CURL* easy) {
    Headers headers;
    const auto add = [&headers](const std::string& header) {
      curl_slist* list = curl_slist_append(headers.get(), header.c_str());
      CHECK(list != nullptr);
      if (headers == nullptr) headers.reset(list);  // later calls return the same first element
    };
    bool has_type = false;
    for (const std::string& header : request.headers) {
      add(header);
      has_type = has_type || curl_strnequal(header.c_str(), "content-type:", 13) != 0;
    }
    if (has_body && !has_type) add("Content-Type: application/json");
    CHECK(curl_easy_setopt(easy, CURLOPT_HTTPHEADER, headers.get()) == CURLE_OK);
    return headers;
  }

  /// Returns nullptr after cancel().
  Multi take_channel() EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (cancelled_) return nullptr;
    Multi multi;
    if (idle_.empty()) {
      multi.reset(curl_multi_init());
      CHECK(multi != nullptr);
    } else {
      multi = std::move(idle_.back());
      idle_.pop_back();
    }
    busy_.insert(multi.get());
    return multi;
  }

  void give_back(Multi multi) EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    busy_.erase(multi.get());
    if (idle_.size() < kIdleChannels) idle_.push_back(std::move(multi));
  }

  const HttpClientOptions options_;
  Mutex mutex_{"CurlClient"};
  std::atomic<bool> cancelled_ = false;
  std::atomic<std::uint64_t> large_bytes_ = 0;  ///< in the large bodies of the running requests
  std::vector<Multi> idle_ GUARDED_BY(mutex_);
  std::set<CURLM*> busy_ GUARDED_BY(mutex_);
};

}  // namespace

Result<std::unique_ptr<HttpClient>> HttpClient::create(HttpClientOptions options) {
  static const CURLcode ready = curl_global_init(CURL_GLOBAL_DEFAULT);
  if (ready != CURLE_OK)
    return make_error(Errc::internal, std::string("cannot initialise libcurl: ") + curl_easy_strerror(ready));
  if (options.cert_file.empty() != options.key_file.empty())
    return make_error(Errc::invalid_argument,
                      "a client certificate needs both its certificate file and its key file");
  return std::unique_ptr<HttpClient>(std::make_unique<CurlClient>(std::move(options)));
}

}  // namespace sluice::net

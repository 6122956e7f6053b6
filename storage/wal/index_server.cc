// The child's side of wal_index_process.h.
#include <sys/socket.h>

#include <cerrno>
#include <map>
#include <vector>

#include "base/descriptor_passing.h"
#include "storage/wal/wal_index_process.h"

namespace sluice::storage {
namespace {

class Server {
 public:
  explicit Server(int socket) : socket_(socket), pages_(kIndexPagesAtOnce) {}

  int run() {
    IndexRequest request;
    UniqueFd fd;
    std::size_t pages = 0;
    while (receive(request, pages, fd)) {
      const Result<void> done = pages == expected(request)
                                    ? perform(request, std::move(fd))
                                    : make_error(Errc::protocol, "wal-index request has the wrong length");
      if (!answer(done)) return 1;
    }
    return 0;
  }

 private:
  struct OpenFile {
    UniqueFd fd;
    IndexBlocks blocks;
  };

  static std::size_t expected(const IndexRequest& request) {
    return request.op == IndexOp::append || request.op == IndexOp::publish ? request.count : 0;
  }

  // Returns false if the node has exited or the message is malformed.
  bool receive(IndexRequest& request, std::size_t& pages, UniqueFd& fd) {
    ReceivedMessage message = receive_with_fd(socket_, 0, std::as_writable_bytes(std::span(&request, 1)),
                                              std::as_writable_bytes(std::span(pages_)));
    if (message.size < sizeof request || message.truncated) return false;
    pages = (message.size - sizeof request) / sizeof(std::uint32_t);
    fd = std::move(message.fd);
    return true;
  }

  Result<void> perform(const IndexRequest& request, UniqueFd fd) {
    if (request.op == IndexOp::forget) {
      files_.erase(request.file);
      return {};
    }
    OpenFile& file = files_[request.file];
    if (request.op == IndexOp::map) {
      if (fd) {
        file.blocks.clear();
        file.fd = std::move(fd);
      }
      if (!file.fd) return make_error(Errc::protocol, "wal-index map request has no descriptor");
      return file.blocks.map(file.fd.get(), request.count);
    }
    if (file.blocks.count() == 0 || request.stores > request.words.size() / 2) {
      return make_error(Errc::protocol, "wal-index request names an unmapped file or has too many stores");
    }
    std::array<IndexStore, std::tuple_size_v<decltype(request.words)> / 2> stores{};
    for (std::uint32_t i = 0; i < request.stores; ++i) {
      if (request.words[2 * i] > static_cast<std::uint32_t>(IndexWord::backfill_attempted)) {
        return make_error(Errc::protocol, "wal-index request names an unknown word");
      }
      stores.at(i) = {static_cast<IndexWord>(request.words[2 * i]), request.words[2 * i + 1]};
    }
    const std::span<const std::uint32_t> pages = std::span(pages_).first(expected(request));
    const std::span<const IndexStore> words = std::span(stores).first(request.stores);
    switch (request.op) {
      case IndexOp::append:
        return file.blocks.append(request.first, pages);
      case IndexOp::publish:
        return publish_in(file.blocks, request.first, pages, request.header, words);
      case IndexOp::store:
        store_in(file.blocks, words);
        return {};
      case IndexOp::erase:
        erase_header_in(file.blocks);
        return {};
      default:
        return make_error(Errc::protocol, "unknown wal-index request");
    }
  }

  bool answer(const Result<void>& done) const {
    IndexReply reply;
    if (done.has_error()) {
      reply.code = static_cast<std::uint32_t>(done.error().code);
      done.error().message.copy(reply.message.data(), reply.message.size() - 1);
    }
    ssize_t n = 0;
    do {
      n = ::send(socket_, &reply, sizeof reply, MSG_NOSIGNAL);
    } while (n < 0 && errno == EINTR);
    return n == static_cast<ssize_t>(sizeof reply);
  }

  const int socket_;
  std::vector<std::uint32_t> pages_;
  std::map<std::uint32_t, OpenFile> files_;
};

}  // namespace

int serve_wal_index_process(int socket) {
  return Server(socket).run();
}

}  // namespace sluice::storage

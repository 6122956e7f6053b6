// Fuzzes the replication frame decoder. Any input, however it is split, must give frames or an error. An
// accepted frame must be encodable.
#include <isa-l/crc.h>

#include <algorithm>
#include <cstdint>
#include <cstdlib>

#include "tests/support/feed_frames.h"

using namespace sluice;               // NOLINT: a fuzz target
using namespace sluice::replication;  // NOLINT

namespace {

void append_raw_frame(Bytes& out, ByteView message) {
  std::byte header[kFrameHeader];
  store_be<std::uint32_t>(header, static_cast<std::uint32_t>(message.size()));
  auto* bytes = reinterpret_cast<unsigned char*>(const_cast<std::byte*>(message.data()));
  store_be<std::uint32_t>(header + 4, ~crc32_iscsi(bytes, static_cast<int>(message.size()), ~0u));
  out.insert(out.end(), std::begin(header), std::end(header));
  out.insert(out.end(), message.begin(), message.end());
}

// A fuzzer cannot guess CRCs, so treat the input as a list of messages and frame each with a valid CRC.
void frame_up(ByteView input, Bytes& stream) {
  while (input.size() > 2) {
    const std::size_t size = std::min<std::size_t>(load_be<std::uint16_t>(input.data()), input.size() - 2);
    append_raw_frame(stream, input.subspan(2, size));
    input = input.subspan(2 + size);
  }
}

void read_all(ByteView stream, std::size_t step) {
  FrameReader reader;
  while (!stream.empty()) {
    const std::size_t taken = feed_some(reader, stream.first(std::min(step, stream.size())));
    if (taken == 0) std::abort();
    stream = stream.subspan(taken);
    Frame frame;
    for (;;) {
      const auto there = reader.next(frame);
      if (there.has_error()) return;
      if (!*there) break;
      if (std::holds_alternative<Unknown>(frame.message)) continue;
      Bytes again;
      append_frame(again, frame.message, frame.payload);
    }
  }
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const ByteView input = std::as_bytes(std::span(data, size));
  read_all(input, 1 << 20);
  Bytes stream;
  frame_up(input, stream);
  read_all(stream, 1 << 20);
  read_all(stream, 7);
  return 0;
}

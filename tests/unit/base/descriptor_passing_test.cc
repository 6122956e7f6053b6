#include "base/descriptor_passing.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/socket.h>

#include <array>
#include <cerrno>

namespace sluice {
namespace {

class DescriptorPassing : public ::testing::Test {
 protected:
  void SetUp() override {
    std::array<int, 2> ends{};
    ASSERT_EQ(::socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends.data()), 0);
    sender_ = UniqueFd(ends[0]);
    receiver_ = UniqueFd(ends[1]);
  }

  UniqueFd sender_;
  UniqueFd receiver_;
  std::array<std::byte, 4> buffer_{};
};

TEST_F(DescriptorPassing, DeliversACloseOnExecDuplicate) {
  const UniqueFd file(::memfd_create("passed", 0));
  ASSERT_EQ(::lseek(file.get(), 42, SEEK_SET), 42);
  ASSERT_FALSE(send_with_fd(sender_.get(), file.get(), as_bytes("x")).has_error());
  const ReceivedMessage received = receive_with_fd(receiver_.get(), 0, buffer_);
  EXPECT_EQ(received.size, 1u);
  EXPECT_EQ(::lseek(received.fd.get(), 0, SEEK_CUR), 42);
  EXPECT_EQ(::fcntl(received.fd.get(), F_GETFD), FD_CLOEXEC);
}

TEST_F(DescriptorPassing, HeadAndTailFormOneMessage) {
  ASSERT_FALSE(send_with_fd(sender_.get(), -1, as_bytes("ab"), as_bytes("cdef")).has_error());
  std::array<std::byte, 2> tail{};
  const ReceivedMessage received = receive_with_fd(receiver_.get(), 0, buffer_, tail);
  EXPECT_EQ(received.size, 6u);
  EXPECT_FALSE(received.truncated);
  EXPECT_EQ(received.fd.get(), -1);
  EXPECT_EQ(as_text(buffer_), "abcd");
  EXPECT_EQ(as_text(tail), "ef");
}

TEST_F(DescriptorPassing, ReportsTruncation) {
  ASSERT_FALSE(send_with_fd(sender_.get(), -1, as_bytes("too long")).has_error());
  const ReceivedMessage received = receive_with_fd(receiver_.get(), 0, buffer_);
  EXPECT_EQ(received.size, buffer_.size());
  EXPECT_TRUE(received.truncated);
}

TEST_F(DescriptorPassing, EmptyOrClosedSocketYieldsNoMessage) {
  EXPECT_EQ(receive_with_fd(receiver_.get(), MSG_DONTWAIT, buffer_).size, 0u);
  sender_.reset();
  EXPECT_EQ(receive_with_fd(receiver_.get(), 0, buffer_).size, 0u);
}

TEST_F(DescriptorPassing, SendToAClosedPeerFails) {
  receiver_.reset();
  const auto sent = send_with_fd(sender_.get(), -1, as_bytes("x"));
  ASSERT_TRUE(sent.has_error());
  EXPECT_EQ(sent.error().sys_errno, EPIPE);
}

}  // namespace
}  // namespace sluice

#include "base/confined.h"

#include <gtest/gtest.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#include <cstddef>
#include <filesystem>
#include <fstream>
#include <thread>

#include "base/os.h"
#include "tests/support/temp_dir.h"

namespace sluice {
namespace {

/// Affects only the calling thread.
void refuse_openat2(unsigned err) {
  sock_filter filter[] = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(seccomp_data, nr)),
                          BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_openat2, 0, 1),
                          BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | err),
                          BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
  const sock_fprog program{4, filter};
  ASSERT_EQ(::prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
  ASSERT_EQ(::prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program), 0);
}

void check_confinement() {
  const test::TempDir dir;
  const std::string data = dir.path() + "/data";
  std::filesystem::create_directories(data + "/a/b");
  std::ofstream(dir.path() + "/secret") << "x";
  std::filesystem::create_symlink(dir.path(), data + "/a/out");
  std::filesystem::create_symlink(dir.path() + "/secret", data + "/a/link");
  const auto fs = *file_system_beneath(data);
  const OpenMode create{.write = true, .create = true};
  ASSERT_EQ(confined::make_node(fs->locate(data + "/fifo"), S_IFIFO | 0600), 0);

  EXPECT_TRUE(fs->open(data + "/a/b/file", create).has_value());
  struct stat st{};
  EXPECT_EQ(confined::stat(confined::absolute(data + "/a/b/file"), st), 0);
  EXPECT_EQ(confined::stat(confined::absolute(data + "/a/out/secret"), st), ENOTDIR);
  for (const char* name : {"/a/out/secret", "/a/link", "/../secret", "/fifo", "/a"}) {
    EXPECT_TRUE(fs->open(data + name, {}).has_error()) << name;
    EXPECT_TRUE(fs->open(data + name, create).has_error()) << name;
  }
  EXPECT_TRUE(fs->open(dir.path() + "/secret", {}).has_error());
  EXPECT_TRUE(fs->list(data + "/a/out/").has_error());
  EXPECT_TRUE(fs->unlink(data + "/a/out/secret").has_error());
  EXPECT_TRUE(fs->rename(data + "/a/b/file", data + "/a/out/secret").has_error());
  EXPECT_TRUE(fs->make_directories(data + "/a/out/new").has_error());
  EXPECT_NE(confined::chmod(fs->locate(data + "/a/link"), 0777), 0);
}

TEST(Confined, FollowsNoLinks) {
  check_confinement();
}

TEST(Confined, FollowsNoLinksWithoutOpenat2) {
  for (const int err : {ENOSYS, EPERM}) {
    std::thread([err] {
      refuse_openat2(static_cast<unsigned>(err));
      check_confinement();
    }).join();
  }
}

}  // namespace
}  // namespace sluice

#include "tests/unit/cluster/etcd_process.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <spawn.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <iterator>
#include <system_error>

#include "base/check.h"
#include "base/fd.h"

namespace sluice::cluster {

std::string EtcdProcess::data_parent() {
  constexpr std::uintmax_t kMinFreeSpace = std::uintmax_t{1} << 30;
  std::error_code ec;
  const std::filesystem::space_info memory = std::filesystem::space("/dev/shm", ec);
  return !ec && memory.available > kMinFreeSpace ? "/dev/shm"
                                                 : std::filesystem::temp_directory_path().string();
}

int EtcdProcess::free_port() {
  static int next = 21000;  // below the ephemeral range
  for (;;) {
    const int port = next++;
    const UniqueFd fd(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    sockaddr_in address{};
    address.sin_family = AF_INET;
    address.sin_port = htons(static_cast<std::uint16_t>(port));
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    if (::bind(fd.get(), reinterpret_cast<sockaddr*>(&address), sizeof address) == 0) return port;
  }
}

void EtcdProcess::start() {
  CHECK(pid_ == 0);
  const std::string peer = "http://127.0.0.1:" + std::to_string(options_.peer_port);
  // setpriv kills etcd when its parent exits for any reason.
  std::vector<std::string> words = {"setpriv",
                                    "--pdeathsig",
                                    "KILL",
                                    "etcd",
                                    "--name",
                                    options_.name,
                                    "--data-dir",
                                    options_.data_dir,
                                    "--logger",
                                    "zap",
                                    "--log-level",
                                    "warn",
                                    "--listen-client-urls",
                                    url(),
                                    "--advertise-client-urls",
                                    url(),
                                    "--listen-peer-urls",
                                    peer,
                                    "--initial-advertise-peer-urls",
                                    peer,
                                    "--initial-cluster",
                                    options_.cluster.empty() ? options_.name + "=" + peer : options_.cluster};
  words.insert(words.end(), options_.arguments.begin(), options_.arguments.end());
  std::vector<char*> argv;
  for (std::string& word : words) argv.push_back(word.data());
  argv.push_back(nullptr);
  posix_spawn_file_actions_t actions;
  CHECK(::posix_spawn_file_actions_init(&actions) == 0);
  const std::string log = options_.data_dir + ".log";
  CHECK(::posix_spawn_file_actions_addopen(&actions, 1, log.c_str(), O_WRONLY | O_CREAT | O_APPEND, 0600) ==
        0);
  CHECK(::posix_spawn_file_actions_adddup2(&actions, 1, 2) == 0);
  CHECK(::posix_spawnp(&pid_, "setpriv", &actions, nullptr, argv.data(), environ) == 0);
  ::posix_spawn_file_actions_destroy(&actions);
}

void EtcdProcess::kill() {
  if (pid_ == 0) return;
  ::kill(pid_, SIGKILL);
  ::waitpid(pid_, nullptr, 0);
  pid_ = 0;
}

bool EtcdProcess::ended() {
  if (pid_ == 0 || ::waitpid(pid_, nullptr, WNOHANG) != pid_) return pid_ == 0;
  pid_ = 0;
  return true;
}

std::string EtcdProcess::log() const {
  std::ifstream file(options_.data_dir + ".log");
  const std::string text((std::istreambuf_iterator<char>(file)), std::istreambuf_iterator<char>());
  return text.substr(text.size() - std::min<std::size_t>(text.size(), 4000));
}

}  // namespace sluice::cluster

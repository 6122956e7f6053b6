// Real etcd servers (Debian's etcd-server) for tests.
#pragma once

#include <sys/types.h>

#include <string>
#include <vector>

namespace sluice::cluster {

/// One etcd member. It is killed when the object is destroyed or the test program exits.
class EtcdProcess {
 public:
  struct Options {
    std::string name = "one";
    std::string scheme = "http";  ///< scheme of the client URL
    int client_port = 0;
    int peer_port = 0;
    std::string cluster;  ///< "one=http://127.0.0.1:PEER,…"; empty: this member alone
    std::string data_dir;
    std::vector<std::string> arguments;
  };
  explicit EtcdProcess(Options options) : options_(std::move(options)) {}
  ~EtcdProcess() { kill(); }
  EtcdProcess(const EtcdProcess&) = delete;
  EtcdProcess& operator=(const EtcdProcess&) = delete;

  void start();
  void kill();   ///< sends SIGKILL if the process is running
  bool ended();  ///< true if the process exited by itself, for example on a port conflict
  std::string url() const { return options_.scheme + "://127.0.0.1:" + std::to_string(options_.client_port); }
  std::string log() const;  ///< its last lines

  /// Returns a parent for data directories. Prefers memory if there is space, because etcd syncs every write.
  static std::string data_parent();
  /// Returns an unused port outside the kernel's ephemeral range.
  static int free_port();

 private:
  const Options options_;
  pid_t pid_ = 0;
};

}  // namespace sluice::cluster

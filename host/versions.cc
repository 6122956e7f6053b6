#include "host/versions.h"

#include <sys/stat.h>

#include "base/command_text.h"
#include "base/os.h"
#include "host/files.h"
#include "host/node_client.h"
#include "net/json_text.h"
#include "storage/tree/content/content.h"
#include "storage/tree/content/hasher.h"

namespace sluice::host {
namespace {

constexpr auto kQueryLimit = std::chrono::seconds(10);

/// "PACKAGE=VERSION", or an empty string. `subject` is a package's name or a path.
std::string query_package(const std::string& manager, const std::string& subject) {
  const auto ask = [](const std::vector<std::string>& argv) {
    const std::string answer = value_or(run_tool(argv, kQueryLimit), "", "it is then in no package");
    const std::vector<std::string> lines = split_list(answer, "\n");
    return lines.empty() ? "" : lines.back();  // during an upgrade, rpm lists the former version first
  };
  if (manager == "rpm")
    return ask({"rpm", subject.starts_with('/') ? "-qf" : "-q", "--qf", "%{NAME}=%{EVR}\n", subject});
  if (!subject.starts_with('/'))
    return ask({"dpkg-query", "--show", "--showformat", "${Package}=${Version}\n", subject});
  // A package may list /lib/x for /usr/lib/x, or the reverse.
  for (const std::string& path :
       {subject, subject.starts_with("/usr/") ? subject.substr(4) : "/usr" + subject})
    if (const std::string found = ask({"dpkg-query", "--search", path}); !found.empty())
      return query_package(manager, found.substr(0, found.find_first_of(":, ")));
  return {};
}

Result<std::string> hash_file(const std::string& path, std::uint64_t size) {
  const UniqueFd file(::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  if (!file) return errno_error("open " + path, errno);
  storage::Hasher hasher;
  TRY(storage::read_file_data(file.get(), {0, size}, [&hasher](std::uint64_t offset, ByteView piece) {
    hasher.update(offset, piece);
    return Result<void>();
  }));
  return fmt::format("{:02x}", fmt::join(hasher.finish(size), ""));
}

}  // namespace

Result<backup::ApplicationVersion> recorded_version(const ApiClient& primary) {
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(primary.get("/v1/application/version")));
  return backup::decode_version(net::json_text(net::parse_json(reply.body), "/record")).version;
}

Result<void> record_version(const ApiClient& primary, const backup::VersionRecord& record) {
  constexpr std::size_t kMaxRecordBytes = 3000;  // see storage::kMaxAttributeBytes
  const std::string text = backup::encode_version(record);
  if (text.size() > kMaxRecordBytes) return make_error(Errc::too_large, "the project has too many services");
  TRY(expect_ok(primary.post("/v1/application/version?record=" + net::percent_encode(text, "/:@"))));
  return {};
}

Result<backup::Component> service_version(const Unit& service, const backup::Component& known) {
  const auto package = [](const std::string& manager, const std::string& subject) {
    const std::string id = query_package(manager, subject);
    return id.empty() || id.ends_with('=') ? std::nullopt : std::optional(backup::Component{id, id, manager});
  };
  if (!install_command(known).empty())
    if (const auto same = package(known.source, known.id.substr(0, known.id.find('=')))) return *same;
  const std::string program = service.command.empty() ? "" : service.command.front();
  struct stat st{};
  if (::stat(program.c_str(), &st) != 0) return errno_error("examine the program of " + service.id, errno);
  const std::string stamp =
      fmt::format("{} {} {}.{}", st.st_ino, st.st_size, st.st_ctim.tv_sec, st.st_ctim.tv_nsec);
  if (stamp == known.source) return known;
  for (const std::string& path : {service.file, program})
    for (const char* manager : {"dpkg", "rpm"})
      if (const auto found = path.starts_with('/') ? package(manager, path) : std::nullopt) return *found;
  TRY_ASSIGN(const std::string hash, hash_file(program, static_cast<std::uint64_t>(st.st_size)));
  return backup::Component{hash, fmt::format("{} of {}", program, format_utc(st.st_mtim.tv_sec * 1000)),
                           stamp};
}

std::vector<std::string> related_packages(const backup::Component& installed) {
  const std::string name = installed.id.substr(0, installed.id.find('='));
  const auto lines =
      split_list(value_or(installed.source == "dpkg"
                              ? run_tool({"dpkg-query", "--show", "--showformat",
                                          "${Package} ${db:Status-Status}:${source:Package}=${Version}\n"})
                              : Result<std::string>(""),
                          "", "apt then names what is missing"),
                 "\n");
  const auto own =
      std::ranges::find_if(lines, [&name](const std::string& line) { return line.starts_with(name + " "); });
  std::vector<std::string> names;
  for (const std::string& line : lines)
    if (own != lines.end() && line != *own && line.ends_with(own->substr(name.size())))
      names.push_back(line.substr(0, line.find(' ')));
  return names;
}

std::string install_command(const backup::Component& version, const std::vector<std::string>& related) {
  // The record has come from the bucket, and the user will paste this into a shell.
  const bool is_plain = std::ranges::all_of(
      version.id, [](char c) { return std::isalnum(c) != 0 || std::strchr("=.+-_:~^", c) != nullptr; });
  const std::size_t equals = version.id.find('=');
  if (!is_plain || equals == std::string::npos || std::isalnum(version.id.front()) == 0) return {};
  if (version.source == "rpm")
    return shell_command("dnf downgrade {}", std::string(version.id).replace(equals, 1, "-"));
  if (version.source != "dpkg") return {};
  std::vector<std::string> packages{version.id};
  for (const std::string& name : related) packages.push_back(name + version.id.substr(equals));
  return shell_command("apt-get install --allow-downgrades {} && apt-mark hold {}", packages,
                       version.id.substr(0, equals));
}

Result<void> note_service_start(const Instance& instance) {
  // While this file exists, a version may have started without a record.
  const std::string unrecorded = instance.config_dir() + "/unrecorded-start";
  const bool has_missed_start = path_exists(unrecorded);
  const auto note = [&]() -> Result<void> {
    TRY_ASSIGN(const Config config, instance.read_config());
    if (config.services.empty() || config.services.front() == instance.compose_service() ||
        config.run_on != RunOn::primary)
      return {};
    TRY_ASSIGN(const Unit service, real_systemd(kQueryLimit)->show(config.services.front()));
    TRY_ASSIGN(const ApiClient found, make_client({"", instance.name, {}}));
    ApiClientOptions options = found.options();
    options.answer_timeout_ms = 5000;
    TRY_ASSIGN(backup::ApplicationVersion recorded, recorded_version(ApiClient(options)));
    TRY_ASSIGN(const backup::Component version, service_version(service, recorded[service.id]));
    return record_version(ApiClient(options), {{{service.id, version}}, !has_missed_start});
  };
  const Result<void> noted = note();
  TRY(noted.has_value() ? unlink_if_exists(real_file_system(), unrecorded)
                        : write_text_file(unrecorded, "", 0600));
  return noted;
}

}  // namespace sluice::host

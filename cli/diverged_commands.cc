// `sluice repair diverged`: inspects transactions that a node committed or received but the cluster lacks.
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <boost/json.hpp>
#include <cstdio>
#include <ctime>

#include "base/os.h"
#include "cli/client_support.h"
#include "net/url/url.h"
#include "storage/divergence/diverged.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/decoder.h"
#include "storage/sqlite/database_format.h"

namespace sluice::cli {
namespace {

using storage::Diverged;

struct DivergedArguments : NodeArguments {
  std::string name;
  std::string id;
  std::string out;
  std::string base;
  bool as_json = false;
  bool force = false;
};

std::string local_time(std::int64_t ms) {
  const std::time_t seconds = static_cast<std::time_t>(ms / 1000);
  std::tm parts{};
  ::localtime_r(&seconds, &parts);
  char text[32];
  return {text, std::strftime(text, sizeof text, "%Y-%m-%d %H:%M:%S", &parts)};
}

std::string target_of(const DivergedArguments& a, const std::string& rest) {
  return "/v1/diverged/" + net::percent_encode(a.name) + "/" + net::percent_encode(a.id) + rest;
}

Result<void> list(const DivergedArguments& a) {
  TRY_ASSIGN(ApiClient client, host::make_client(a));
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.get("/v1/diverged")));
  if (a.as_json) {
    std::fputs(reply.body.c_str(), stdout);
    return {};
  }
  const boost::json::value reports = boost::json::parse(reply.body);
  if (reports.as_array().empty()) std::puts("no diverged transactions");
  for (const boost::json::value& v : reports.as_array()) {
    TRY_ASSIGN(const Diverged lost, storage::parse_diverged(boost::json::serialize(v)));
    print_line(fmt::format("{}  {}  {}  {} change sets{}{}", local_time(lost.when_ms), lost.database, lost.id,
                           lost.change_sets, lost.copy.empty() ? "" : ", full copy",
                           lost.is_unacknowledged ? ", never acknowledged" : ""));
  }
  return {};
}

Result<Diverged> fetch(ApiClient& client, const DivergedArguments& a) {
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.get(target_of(a, ""))));
  return storage::parse_diverged(reply.body);
}

Result<void> show(const DivergedArguments& a) {
  TRY_ASSIGN(ApiClient client, host::make_client(a));
  TRY_ASSIGN(const Diverged lost, fetch(client, a));
  if (a.as_json) {
    std::puts(storage::diverged_json(lost).c_str());
    return {};
  }
  const auto line = [](const char* what, const std::string& text) {
    print_line(fmt::format("{:<14} {}", what, text));
  };
  line("database", lost.database);
  line("replaced", local_time(lost.when_ms) + ", with data from primary " + to_hex(lost.primary.value()) +
                       " (epoch " + std::to_string(lost.primary_epoch.value()) + ")");
  line("node",
       to_hex(lost.node.value()) + ", last change set of epoch " + std::to_string(lost.epoch.value()));
  line("ancestor", lost.ancestor ? fmt::format("{}", *lost.ancestor)
                                 : "unknown; the cluster may have some of these change sets");
  line("last position", fmt::format("{}", lost.pos));
  line("change sets", fmt::format("{}, with {} pages", lost.change_sets, lost.pages));
  for (const std::string& file : lost.files) line("", file);
  line("export",
       lost.copy.empty() ? "needs --base: the database at the ancestor position" : "a full copy was saved");
  return {};
}

/// Copies the database and returns the checksum over its pages.
Result<Checksum> copy_base(const std::string& path, std::uint32_t known_page_size, int fd) {
  TRY_ASSIGN(const auto base, real_file_system().open(path, {}));
  const auto format = sqlite::describe_database(*base, known_page_size);
  if (format.has_error()) return with_context(path + " is not a database", format.error());
  TRY_ASSIGN(const std::uint64_t size, base->size());
  Bytes page(format->page_size);
  Checksum sum = kEmptyChecksum;
  for (std::uint64_t at = 0; at + page.size() <= size; at += page.size()) {
    TRY(base->read_at(at, page));
    TRY(write_full(fd, at, page, "the database"));
    const Pgno pgno(static_cast<std::uint32_t>(at / page.size() + 1));
    if (pgno != lock_page(format->page_size)) sum = ltx::toggle(sum, ltx::page_checksum(pgno, page));
  }
  return sum;
}

/// Writes the base database to `fd` and applies the diverged change sets in order.
Result<void> rebuild(ApiClient& client, const DivergedArguments& a, const Diverged& lost, int fd) {
  if (!lost.ancestor)
    return make_error(Errc::unsupported,
                      "--base cannot be used: the ancestor of these change sets is unknown");
  std::uint32_t known_page_size = 0;  // for an encrypted base
  if (!lost.files.empty()) {
    TRY_ASSIGN(const net::HttpResponse first, expect_ok(client.get(target_of(a, "/" + lost.files.front()))));
    TRY_ASSIGN(const ltx::Decoded image,
               ltx::peek(ltx::memory_source(as_bytes(first.body)), first.body.size()));
    known_page_size = image.header.page_size;
  }
  TRY_ASSIGN(const Checksum sum, copy_base(a.base, known_page_size, fd));
  if (sum != lost.ancestor->checksum) {
    return make_error(
        Errc::position,
        fmt::format(
            "{} is not the database at {}, the ancestor position; if it has a WAL, checkpoint it first",
            a.base, *lost.ancestor));
  }
  for (const std::string& file : lost.files) {
    TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.get(target_of(a, "/" + file))));
    const ByteView image = as_bytes(reply.body);
    TRY_ASSIGN(const ltx::Decoded header, ltx::peek(ltx::memory_source(image), image.size()));
    const std::uint64_t page_size = header.header.page_size;
    TRY(ltx::decode(image, [&](Pgno pgno, ByteView page) {
      return write_full(fd, (pgno.value() - 1) * page_size, page, "the database");
    }));
    if (::ftruncate(fd, static_cast<off_t>(header.header.commit * page_size)) != 0)
      return errno_error("truncate the database", errno);
  }
  return {};
}

Result<void> export_database(const DivergedArguments& a) {
  TRY_ASSIGN(ApiClient client, host::make_client(a));
  TRY_ASSIGN(const Diverged lost, fetch(client, a));
  TRY(host::write_new_file(a.out, a.force, [&](int fd) -> Result<void> {
    if (!a.base.empty()) return rebuild(client, a, lost, fd);
    TRY(expect_ok(client.download(target_of(a, "/copy"), fd)));
    return {};
  }));
  print_line(fmt::format("exported diverged {} at TXID {} to {}", lost.database,
                         to_hex(lost.pos.txid.value()), a.out));
  return {};
}

std::shared_ptr<DivergedArguments> with_report_options(CLI::App* command) {
  auto arguments = with_node_options<DivergedArguments>(command);
  command->add_option("NAME", arguments->name, "database")->required();
  command->add_option("ID", arguments->id, "report id, as shown by `list`")->required();
  return arguments;
}

}  // namespace

void add_diverged_commands(CLI::App& repair, Command& selected) {
  auto* diverged =
      repair.add_subcommand("diverged", "Inspect this node's transactions that the cluster lacks");
  diverged->require_subcommand(1);
  auto* all = diverged->add_subcommand("list", "List the reports in lost+found");
  auto arguments = with_node_options<DivergedArguments>(all);
  all->add_flag("--json", arguments->as_json, "print the API's JSON");
  on_selected(all, arguments, selected, list);
  auto* one = diverged->add_subcommand("show", "Show one report");
  arguments = with_report_options(one);
  one->add_flag("--json", arguments->as_json, "print the API's JSON");
  on_selected(one, arguments, selected, show);
  auto* out =
      diverged->add_subcommand("export", "Write the database with the transactions that the cluster lacks");
  arguments = with_report_options(out);
  out->add_option("OUT", arguments->out, "file to write")->required();
  out->add_option("--base", arguments->base,
                  "the database at the ancestor position; required if no full copy was saved")
      ->type_name("FILE");
  out->add_flag("--force", arguments->force, "overwrite OUT");
  on_selected(out, arguments, selected, export_database);
}

}  // namespace sluice::cli

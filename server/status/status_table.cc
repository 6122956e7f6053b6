// The table of `sluice status`.
#include <fmt/format.h>

#include <algorithm>
#include <boost/json.hpp>

#include "base/utf8.h"
#include "server/status/status.h"
#include "server/status/table.h"

namespace sluice::server {
namespace {

namespace json = boost::json;

std::string text(const json::object& o, std::string_view key) {
  const json::value* v = o.if_contains(key);
  if (v == nullptr || v->is_null()) return "-";
  if (v->is_string()) return printable(std::string_view(v->get_string()));
  return json::serialize(*v);
}

std::string short_txid(const std::string& hex) {
  const std::size_t digit = hex.find_first_not_of('0');
  return digit == std::string::npos ? "0" : hex.substr(digit);
}

double number(const json::object& o, std::string_view key) {
  const json::value* v = o.if_contains(key);
  return v == nullptr ? 0 : v->to_number<double>();
}

/// "NAME is being resynchronised: …"; empty if it is not.
std::string resync_line(const json::object& database, const std::string& where) {
  const json::value* v = database.if_contains("resync");
  if (v == nullptr) return {};
  const json::object& r = v->as_object();
  std::string line =
      fmt::format("\n{}{} is being resynchronised: {}", text(database, "name"), where, text(r, "phase"));
  if (text(r, "phase") == "copying") {
    line += fmt::format(", {} of about {} pages, {} at {}/s", text(r, "pages"), text(r, "expected_pages"),
                        human_bytes(number(r, "bytes")), human_bytes(number(r, "bytes_per_second")));
    if (r.contains("eta_ms")) line += fmt::format(", {:.0f} s to go", number(r, "eta_ms") / 1000);
  }
  return line + "\n";
}

std::string scrub_line(const json::object& database) {
  const json::value* v = database.if_contains("scrub");
  if (v == nullptr || number(v->as_object(), "bad_pages") == 0) return {};
  return fmt::format("\n{}: the last scrub found {} damaged pages; see `sluice verify {}`\n",
                     text(database, "name"), text(v->as_object(), "bad_pages"), text(database, "name"));
}

/// Returns an empty string if there are no diverged transactions.
std::string diverged_lines(const json::object& status) {
  const json::value* v = status.if_contains("diverged");
  if (v == nullptr) return {};
  std::string lines;
  for (const json::value& entry : v->as_array()) {
    const json::object& d = entry.as_object();
    const std::string name = text(d, "database");
    lines += fmt::format(
        "\n{}: {} change sets that the cluster {} are in lost+found: `sluice diverged show {} {}`\n", name,
        text(d, "change_sets"), d.at("ancestor").is_null() ? "may not have" : "does not have", name,
        text(d, "id"));
  }
  return lines;
}

std::string election_lines(const json::object& election) {
  std::string lines = "election  " + text(election, "state");
  if (const std::string reason = text(election, "waits_for"); !reason.empty()) lines += ": " + reason;
  if (const std::string error = text(election, "store_error"); !error.empty())
    lines += "\nlease     the lease store is NOT available: " + error;
  return lines + "\n";
}

std::string primary_line(const json::object& primary) {
  if (text(primary, "url").empty()) return "primary   none is known\n";
  std::string line = fmt::format("primary   {} ({})", text(primary, "hostname"), text(primary, "url"));
  if (primary.contains("refusal")) {
    line += ", REFUSED: " + text(primary, "refusal");
  } else if (text(primary, "connected") == "true") {
    line += text(primary, "synced") == "true" ? ", connected, in sync" : ", connected, catching up";
  } else {
    line += ", NOT connected";
    if (const std::string error = text(primary, "last_error"); !error.empty() && error != "-")
      line += ": " + error;
  }
  return line + fmt::format("\nlag       {}\n",
                            text(primary, "lag_ms") == "-" ? "unknown" : text(primary, "lag_ms") + " ms");
}

std::string access_lines(const json::object& status) {
  std::string lines;
  if (status.contains("certificate_expires"))
    lines += "tls       certificate expires " + text(status, "certificate_expires") + "\n";
  if (const json::value* const patterns = status.if_contains("subscription"))
    lines += "databases only " + json::serialize(*patterns) + "\n";
  if (const json::value* const proxy = status.if_contains("proxy")) {
    const json::object& p = proxy->as_object();
    lines += fmt::format("proxy     {} local, {} forwarded, {} failed, {} waiting\n", text(p, "local"),
                         text(p, "forwarded"), text(p, "failed"), text(p, "waiting"));
  }
  return lines;
}

std::string backup_lines(const json::object& status) {
  constexpr std::size_t kShownErrors = 5;
  std::string lines;
  if (status.contains("recovery")) lines += "recovery  " + text(status, "recovery") + "\n";
  const json::value* const backups = status.if_contains("backups");
  for (const json::value& v : backups != nullptr ? backups->as_array() : json::array()) {
    const json::object& b = v.as_object();
    const json::array& failing = b.at("failing").as_array();
    lines += fmt::format("backup    {}: {}lag {:.1f} s, {}\n", text(b, "url"),
                         failing.empty() ? "" : "FAILING, ", number(b, "lag_ms") / 1000,
                         b.at("verified").is_null() ? "not verified yet" : "verified " + text(b, "verified"));
    for (std::size_t i = 0; i < std::min(failing.size(), kShownErrors); ++i) {
      const std::string name = text(failing[i].as_object(), "name");
      lines += fmt::format("          {}{}\n", name.empty() ? "" : name + ": ",
                           text(failing[i].as_object(), "error"));
    }
    if (failing.size() > kShownErrors)
      lines += fmt::format("          and {} more databases\n", failing.size() - kShownErrors);
    if (failing.empty() && !b.at("last_error_at").is_null())
      lines +=
          fmt::format("          last error, at {}: {}\n", text(b, "last_error_at"), text(b, "last_error"));
  }
  return lines;
}

std::string render(const json::object& status) {
  std::string out = fmt::format(
      "role      {}\nnode      {} ({})\nmount     {} ({} I/O)\nversion   {}, up {} s\n", text(status, "role"),
      text(status, "hostname"), text(status, "node_id"), text(status, "mount"), text(status, "io"),
      text(status, "version"), status.at("uptime_ms").to_number<std::int64_t>() / 1000);
  if (const json::value* primary = status.if_contains("primary")) out += primary_line(primary->as_object());
  if (const json::value* election = status.if_contains("election"))
    out += election_lines(election->as_object());
  if (const json::value* sync = status.if_contains("sync")) {
    const json::object& o = sync->as_object();
    out += fmt::format("sync      {}, {} commits waiting, {} refused\n", text(o, "mode"), text(o, "waiting"),
                       text(o, "refused"));
  }
  out += access_lines(status) + backup_lines(status);
  Table databases({"DATABASE", "TXID", "CHECKSUM", "SIZE", "PAGE", "JOURNAL", "LOG"});
  for (const json::value& v : status.at("databases").as_array()) {
    const json::object& d = v.as_object();
    const json::object& log = d.at("log").as_object();
    databases.row({text(d, "name"), short_txid(text(d, "txid")), text(d, "checksum"),
                   human_bytes(d.at("bytes").to_number<double>()), text(d, "page_size"),
                   text(d, "journal_mode"),
                   fmt::format("from {}, {}", short_txid(text(log, "first")),
                               human_bytes(log.at("bytes").to_number<double>()))});
  }
  out += "\n" + databases.render();
  for (const json::value& v : status.at("databases").as_array()) {
    const json::object& d = v.as_object();
    if (d.contains("fault"))
      out += fmt::format("\n{} is STOPPED: {}; fix the cause, then restart the node\n", text(d, "name"),
                         text(d, "fault"));
    if (d.contains("not_replicated"))
      out += fmt::format("\n{} is not replicated: {}\n", text(d, "name"), text(d, "not_replicated"));
    if (d.contains("waiting"))
      out += fmt::format("\n{} is WAITING for space on the disk: {}; it resumes when space is freed\n",
                         text(d, "name"), text(d, "waiting"));
    if (d.contains("warning")) out += fmt::format("\n{}: warning: {}\n", text(d, "name"), text(d, "warning"));
    if (const json::value* orphans = d.if_contains("orphans")) {
      std::string processes;
      for (const json::value& o : orphans->as_array())
        processes += fmt::format("{}{} ({})", processes.empty() ? "" : ", ", text(o.as_object(), "pid"),
                                 text(o.as_object(), "command"));
      out += fmt::format("\n{}: processes fenced off at startup must reconnect: {}\n", text(d, "name"),
                         processes.empty() ? "an unidentified process" : processes);
    }
    out += resync_line(d, "") + scrub_line(d);
  }
  if (const json::value* suspected = status.if_contains("suspected_databases")) {
    for (const json::value& v : suspected->as_array())
      out += fmt::format(
          "\n{} is not replicated: its content looks random; if it is an encrypted database, open it with "
          "its key and commit any change\n",
          text(v.as_object(), "name"));
  }
  out += diverged_lines(status);
  const json::value* replicas = status.if_contains("replicas");
  if (replicas == nullptr) return out;
  Table table({"REPLICA", "ADDRESS", "DATABASE", "DURABLE", "APPLIED", "BEHIND"});
  for (const json::value& v : replicas->as_array()) {
    const json::object& r = v.as_object();
    const json::array& list = r.at("databases").as_array();
    if (list.empty()) table.row({text(r, "hostname"), text(r, "address"), "-", "-", "-", "-"});
    for (const json::value& dv : list) {
      const json::object& d = dv.as_object();
      table.row({text(r, "hostname"), text(r, "address"), text(d, "name"), short_txid(text(d, "durable")),
                 short_txid(text(d, "applied")), text(d, "lag_txids")});
    }
  }
  for (const json::value& v : replicas->as_array()) {
    const json::object& r = v.as_object();
    for (const json::value& dv : r.at("databases").as_array())
      out += resync_line(dv.as_object(), " on " + text(r, "hostname"));
  }
  return out + "\n" + (replicas->as_array().empty() ? "no replica is connected\n" : table.render());
}

}  // namespace

Result<std::string> status_table(const std::string& text) {
  try {
    return render(json::parse(text).as_object());
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, std::string("cannot parse the node's status: ") + e.what());
  }
}

}  // namespace sluice::server

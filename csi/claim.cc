#include "csi/claim.h"

#include <regex.h>

#include <algorithm>
#include <array>

#include "base/log.h"
#include "csi/kubernetes_api.h"
#include "net/json_text.h"

namespace sluice::csi {
namespace {

constexpr std::string_view kAnnotationPrefix = "sluice/";
constexpr std::size_t kLongestName = 200;  // a part of file names
constexpr std::size_t kLongestValue = 1000;

struct Option {
  std::string_view name;
  const char* pattern;
  std::string_view expected;
};

// The values reach a privileged process, so they may contain no `$`, quote, space or line end.
constexpr std::array kOptions{
    Option{"sync", "^(async|backup)$", "async or backup"},
    Option{"owner", "^[0-9]{1,10}:[0-9]{1,10}$", "UID:GID, in numbers"},
    Option{"local", "^[][A-Za-z0-9_.*?/,~+@-]+$", "patterns with commas between them, and no spaces"},
    Option{"from", "^[a-z0-9][a-z0-9.-]*(/[0-9]+)?$", "the name of a claim in the same namespace"},
    Option{"at", "^[A-Za-z0-9][A-Za-z0-9_.:+-]*$", "a time such as 2026-12-24T10:00:00Z, or a named point"},
};

bool matches(const std::string& text, const char* pattern) {
  regex_t compiled;
  if (text.size() > kLongestValue || text.find('\0') != std::string::npos ||
      ::regcomp(&compiled, pattern, REG_EXTENDED | REG_NOSUB) != 0)
    return false;
  const bool is_match = ::regexec(&compiled, text.c_str(), 0, nullptr, 0) == 0;
  ::regfree(&compiled);
  return is_match;
}

Error refusal(std::string reason) {
  return make_error(Errc::invalid_argument, std::move(reason));
}

/// `source` names the annotation or parameter in an error.
Result<void> set_option(boost::json::object& options, std::string_view name, const boost::json::value& value,
                        const std::string& source) {
  const auto* const option = std::ranges::find(kOptions, name, &Option::name);
  if (option == kOptions.end())
    return refusal(source + " is unknown; the options are sync, owner, local, from and at");
  if (!matches(net::json_text(value, ""), option->pattern))
    return refusal(fmt::format("{} must be {}", source, option->expected));
  options[name] = value;
  return {};
}

Result<void> check_specification(const boost::json::value& claim) {
  for (const boost::json::value& mode : array_at(claim, "/spec/accessModes"))
    if (mode != "ReadWriteOnce" && mode != "ReadWriteOncePod")
      return refusal("a Sluice volume is on one machine at a time; use the access mode ReadWriteOnce");
  if (net::json_text(claim, "/spec/volumeMode") == "Block")
    return refusal("a Sluice volume is a file system; remove volumeMode");
  if (!object_at(claim, "/spec/dataSource").empty() || !object_at(claim, "/spec/dataSourceRef").empty())
    return refusal("Sluice does not support dataSource; clone a claim with the annotation sluice/from");
  if (!object_at(claim, "/spec/selector").empty())
    return refusal("Sluice creates a volume for each claim; remove the selector");
  if (VolumeHandle::of_claim(claim).name.size() > kLongestName)
    return refusal(
        fmt::format("the names of the namespace and the claim must have fewer than {} characters together",
                    kLongestName));
  return {};
}

}  // namespace

VolumeHandle VolumeHandle::of_claim(const boost::json::value& claim) {
  return {net::json_text(claim, "/metadata/namespace") + "_" + net::json_text(claim, "/metadata/name"),
          net::json_text(claim, "/metadata/uid")};
}

Result<VolumeHandle> VolumeHandle::parse(const std::string& text) {
  if (!matches(text, "^[a-z0-9][a-z0-9-]*_[a-z0-9.-]+:[a-z0-9-]+$"))
    return refusal("the volume handle '" + text + "' does not have the form NAMESPACE_CLAIM:UID");
  const std::size_t colon = text.find(':');
  return VolumeHandle{text.substr(0, colon), text.substr(colon + 1)};
}

Result<boost::json::object> claim_options(const boost::json::value& claim,
                                          const boost::json::value& storage_class) {
  TRY(check_specification(claim));
  boost::json::object options;
  for (const auto& parameter : object_at(storage_class, "/parameters"))
    TRY(set_option(options, parameter.key(), parameter.value(),
                   "the storage class's parameter " + std::string(parameter.key())));
  for (const auto& annotation : object_at(claim, "/metadata/annotations"))
    if (const std::string key(annotation.key()); key.starts_with(kAnnotationPrefix))
      TRY(set_option(options, key.substr(kAnnotationPrefix.size()), annotation.value(),
                     "the annotation " + key));
  if (boost::json::value* const from = options.if_contains("from"))
    *from = net::json_text(claim, "/metadata/namespace") + "_" + net::json_text(*from, "");
  return options;
}

}  // namespace sluice::csi

#include "tests/support/fake_kubernetes.h"

#include <algorithm>
#include <boost/json.hpp>
#include <chrono>
#include <regex>
#include <thread>
#include <utility>

#include "base/check.h"

namespace sluice::testing {

namespace json = boost::json;
using std::chrono::steady_clock;

struct FakeKubernetes::Object {
  json::object value;
};

namespace {

const std::string kLeases = "/apis/coordination.k8s.io/v1/namespaces/prod/leases";

FakeResponse respond(int status, const json::value& body) {
  return {status, json::serialize(body) + "\n", {{"Content-Type", "application/json"}}, {}};
}

json::object status_object(int code, const std::string& reason, const std::string& message) {
  return {{"kind", "Status"},    {"apiVersion", "v1"}, {"metadata", json::object()},
          {"status", "Failure"}, {"message", message}, {"reason", reason},
          {"code", code}};
}

FakeResponse fail(int code, const std::string& reason, const std::string& message) {
  return respond(code, status_object(code, reason, message));
}

/// RFC 7386.
void merge(json::object& target, const json::object& patch) {
  for (const auto& [name, value] : patch) {
    if (value.is_null()) {
      target.erase(name);
    } else if (value.is_object()) {
      json::value& member = target[name];
      if (!member.is_object()) member = json::object();
      merge(member.as_object(), value.as_object());
    } else {
      target[name] = value;
    }
  }
}

/// Compiled before any thread starts because libstdc++'s regex compiler uses an unlocked shared cache.
const std::regex kMicroTime(R"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z)");
const std::regex kSubdomain(R"([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)");
const std::regex kQualifiedName(R"(([a-z0-9.-]+/)?[A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?)");

bool is_text(const json::value& value, const std::regex& pattern) {
  return value.is_string() && std::regex_match(value.as_string().c_str(), pattern);
}

/// Validates a member of `spec`. Returns an error message, or "".
std::string fault_of_spec(const std::string& name, const json::value& value) {
  if (name == "holderIdentity") return value.is_string() ? "" : "must be a string";
  if (name == "acquireTime" || name == "renewTime")
    return is_text(value, kMicroTime) ? "" : "must be a MicroTime";
  const std::int64_t number = value.is_int64() ? value.as_int64() : -1;
  if (name == "leaseDurationSeconds")
    return number > 0 && number <= INT32_MAX ? "" : "must be greater than 0";
  if (name == "leaseTransitions") return number >= 0 && number <= INT32_MAX ? "" : "must be at least 0";
  return "unknown field";
}

/// pkg/apis/coordination/validation and apimachinery's ValidateObjectMeta.
std::string fault_of(const json::object& object) {
  for (const auto& [name, value] : object) {
    if (name != "apiVersion" && name != "kind" && name != "metadata" && name != "spec")
      return "unknown field " + std::string(name);
  }
  const json::value* kind = object.if_contains("kind");
  const json::value* version = object.if_contains("apiVersion");
  if (kind == nullptr || *kind != "Lease" || version == nullptr || *version != "coordination.k8s.io/v1")
    return "no kind is registered for this";
  const json::object& metadata = object.at("metadata").as_object();
  if (!is_text(metadata.at("name"), kSubdomain)) return "metadata.name: a lowercase RFC 1123 subdomain";
  if (const json::value* annotations = metadata.if_contains("annotations")) {
    std::size_t size = 0;
    for (const auto& [name, value] : annotations->as_object()) {
      if (!std::regex_match(std::string(name), kQualifiedName))
        return "metadata.annotations: not a qualified name";
      if (!value.is_string()) return "metadata.annotations: must be strings";
      size += name.size() + value.as_string().size();
    }
    if (size > 256 << 10) return "metadata.annotations: Too long: may not be more than 262144 bytes";
  }
  if (const json::value* spec = object.if_contains("spec")) {
    for (const auto& [name, value] : spec->as_object()) {
      const std::string fault = fault_of_spec(name, value);
      if (!fault.empty()) return "spec." + std::string(name) + ": " + fault;
    }
  }
  return "";
}

std::string event(const std::string& type, const json::value& object) {
  return json::serialize(json::object{{"type", type}, {"object", object}}) + "\n";
}

}  // namespace

FakeKubernetes::FakeKubernetes()
    : server_(
          std::make_unique<FakeHttpServer>([this](const FakeRequest& request) { return answer(request); })) {}
FakeKubernetes::~FakeKubernetes() = default;

FakeResponse FakeKubernetes::answer(const FakeRequest& request) {
  const bool one = request.path.starts_with(kLeases + "/");
  if (request.path != kLeases && !one)
    return fail(404, "NotFound", "the server could not find the requested resource");
  const bool watches = !one && request.query.contains("watch");
  const std::string verb = watches                    ? "watch"
                           : request.method == "GET"  ? "get"
                           : request.method == "POST" ? "create"
                                                      : "patch";
  {
    const MutexLock lock(mutex_);
    const auto authorization = request.headers.find("authorization");
    const std::string given = authorization == request.headers.end() ? "" : authorization->second;
    if (given != (token_.empty() ? "" : "Bearer " + token_)) return fail(401, "Unauthorized", "Unauthorized");
    if (forbidden_.contains(verb))
      return fail(403, "Forbidden",
                  "leases.coordination.k8s.io is forbidden: User cannot " + verb + " resource");
  }
  if (watches && request.method == "GET") return watch(request);
  if (request.method == "POST" && !one) return create_object(request.body);
  const std::string name = one ? request.path.substr(kLeases.size() + 1) : "";
  const MutexLock lock(mutex_);
  if (one && request.method == "PATCH") return patch_object(name, request);
  if (!one || request.method != "GET")
    return fail(405, "MethodNotAllowed", "the server does not allow this method");
  const auto found = objects_.find(name);
  if (found == objects_.end()) return fail(404, "NotFound", "leases \"" + name + "\" not found");
  return respond(200, found->second->value);
}

FakeResponse FakeKubernetes::create_object(const std::string& body) {
  boost::system::error_code ec;
  json::value value = json::parse(body, ec);
  if (ec || !value.is_object()) return fail(400, "BadRequest", "the object provided is unrecognized");
  auto object = std::make_unique<Object>();
  object->value = std::move(value.as_object());
  const std::string fault = fault_of(object->value);
  if (!fault.empty()) return fail(422, "Invalid", fault);
  const json::object& metadata = object->value["metadata"].as_object();
  if (metadata.contains("resourceVersion"))
    return fail(500, "InternalError", "resourceVersion should not be set on objects to be created");
  const std::string name(metadata.at("name").as_string());
  const MutexLock lock(mutex_);
  if (objects_.contains(name)) return fail(409, "AlreadyExists", "leases \"" + name + "\" already exists");
  return store(name, std::move(object), true);
}

FakeResponse FakeKubernetes::patch_object(const std::string& name, const FakeRequest& request) {
  const auto type = request.headers.find("content-type");
  if (type == request.headers.end() || type->second != "application/merge-patch+json")
    return fail(415, "UnsupportedMediaType", "the body of the request was in an unknown format");
  const auto found = objects_.find(name);
  if (found == objects_.end()) return fail(404, "NotFound", "leases \"" + name + "\" not found");
  boost::system::error_code ec;
  const json::value patch = json::parse(request.body, ec);
  if (ec || !patch.is_object()) return fail(400, "BadRequest", "error decoding patch");
  const json::object& before = found->second->value;
  auto object = std::make_unique<Object>();
  object->value = before;
  merge(object->value, patch.as_object());
  if (object->value.at("metadata").at("resourceVersion") != before.at("metadata").at("resourceVersion")) {
    return fail(409, "Conflict",
                "Operation cannot be fulfilled on leases.coordination.k8s.io \"" + name +
                    "\": the object has been modified; please apply your changes to the latest version and "
                    "try again");
  }
  const std::string fault = fault_of(object->value);
  if (!fault.empty()) return fail(422, "Invalid", fault);
  if (object->value == before) return respond(200, before);  // no change, no new version
  return store(name, std::move(object), false);
}

FakeResponse FakeKubernetes::store(const std::string& name, std::unique_ptr<Object> object, bool is_new) {
  version_ += 3;  // simulate writes to other objects
  json::object& metadata = object->value["metadata"].as_object();
  metadata["resourceVersion"] = std::to_string(version_);
  metadata["namespace"] = "prod";
  FakeResponse response = respond(is_new ? 201 : 200, object->value);
  objects_[name] = std::move(object);
  notify_watchers(is_new ? "ADDED" : "MODIFIED", name);
  return response;
}

void FakeKubernetes::notify_watchers(const std::string& type, const std::string& name) {
  events_.push_back({name, event(type, objects_[name]->value)});
}

FakeResponse FakeKubernetes::watch(const FakeRequest& request) {
  const auto parameter = [&request](const char* name) {
    const auto found = request.query.find(name);
    return found == request.query.end() ? std::string() : found->second;
  };
  const std::string selector = parameter("fieldSelector");
  const std::string timeout = parameter("timeoutSeconds");
  if (!selector.starts_with("metadata.name=") || timeout.empty())
    return fail(400, "BadRequest", "no selector or no timeout");
  const std::string name = selector.substr(std::string("metadata.name=").size());
  const auto until = steady_clock::now() + std::chrono::seconds(std::stoi(timeout));
  FakeResponse response;
  const MutexLock lock(mutex_);
  ++watches_;
  // The fake keeps no history of earlier versions.
  const json::value too_old = status_object(410, "Expired", "too old resource version");
  if (!parameter("resourceVersion").empty())
    return respond(200, json::object{{"type", "ERROR"}, {"object", too_old}});
  if (objects_.contains(name)) response.body = event("ADDED", objects_[name]->value);
  response.body +=
      event("BOOKMARK",
            json::object{{"kind", "Lease"}, {"metadata", {{"resourceVersion", std::to_string(version_)}}}});
  response.more = [this, name, until, too_old, next = events_.size(), expired = expired_, ended = false,
                   alive = request.alive]() mutable -> std::optional<std::string> {
    while (!ended && alive() && steady_clock::now() < until) {
      {
        const MutexLock inner(mutex_);
        if (expired != expired_) {
          ended = true;
          return event("ERROR", too_old);
        }
        for (; next < events_.size(); ++next)
          if (events_[next].name == name) return events_[next++].line;
      }
      std::this_thread::sleep_for(std::chrono::milliseconds(2));
    }
    return std::nullopt;
  };
  return response;
}

void FakeKubernetes::set_token(std::string token) {
  const MutexLock lock(mutex_);
  token_ = std::move(token);
}

void FakeKubernetes::forbid(std::string verb) {
  const MutexLock lock(mutex_);
  forbidden_.insert(std::move(verb));
}

void FakeKubernetes::expire_watches() {
  const MutexLock lock(mutex_);
  ++expired_;
}

void FakeKubernetes::remove_all() {
  const MutexLock lock(mutex_);
  for (const auto& [name, object] : objects_) notify_watchers("DELETED", name);
  objects_.clear();
}

void FakeKubernetes::create(const std::string& object) {
  CHECK(create_object(object).status == 201);
}

std::string FakeKubernetes::show(const std::string& name, const std::string& path) {
  const MutexLock lock(mutex_);
  const auto found = objects_.find(name);
  if (found == objects_.end()) return "";
  const json::value object = found->second->value;
  const json::value* value = &object;
  for (std::size_t begin = 0; begin < path.size();) {
    const std::size_t end = std::min(path.find('.', begin), path.size());
    value = value->as_object().if_contains(path.substr(begin, end - begin));
    if (value == nullptr) return "";
    begin = end + 1;
  }
  return json::serialize(*value);
}

int FakeKubernetes::watches() const {
  const MutexLock lock(mutex_);
  return watches_;
}

}  // namespace sluice::testing

// What the errors of an ObjectStore mean. Only is_object_damage() is a statement about the backup's content.
// After any other error, the caller knows nothing, so it must not go on as if an object were absent.
#pragma once

#include <cerrno>
#include <optional>

#include "base/errors.h"

namespace sluice::backup {

/// True if `error` means that an object is missing or corrupt, so that a retry cannot help.
inline bool is_object_damage(const Error& error) {
  return error.code == Errc::not_found || error.code == Errc::corrupt;
}

/// What has been read, or nullopt if the object is missing or corrupt. Keeps all other errors.
template <class T>
Result<std::optional<T>> if_intact(Result<T> read) {
  if (read.has_value()) return std::optional<T>(std::move(*read));
  if (is_object_damage(read.error())) return std::optional<T>();
  return read.error();
}

/// True if `error` concerns the whole store, so that other requests will fail too. It decides only whether
/// they are worth trying. An error that is no outage, such as a refusal, is still a failure.
inline bool is_outage(const Error& error) {
  return error.code == Errc::unavailable || error.code == Errc::deadline || error.code == Errc::cancelled;
}

/// True if the store has denied these credentials the request.
inline bool is_denial(const Error& error) {
  return error.sys_errno == EACCES;
}

/// The error of an object that has been read, but is encrypted with a key that this process lacks.
inline Error missing_key_error(std::string message) {
  return {Errc::invalid_argument, std::move(message), ENOKEY};
}

inline bool is_missing_key(const Error& error) {
  return error.sys_errno == ENOKEY;
}

}  // namespace sluice::backup

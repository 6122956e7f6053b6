#include "base/errors.h"

#include <array>
#include <cerrno>
#include <cstring>
#include <stdexcept>

namespace sluice {

std::string_view errc_name(Errc code) {
  static constexpr std::array kNames = {
      "invalid argument", "not found",   "exists",    "busy",     "read only",   "corrupt",  "io",
      "no space",         "unsupported", "cancelled", "deadline", "unavailable", "position", "protocol",
      "stale epoch",      "too large",   "in use",    "internal"};
  static_assert(kNames.size() == static_cast<std::size_t>(Errc::internal) + 1);
  return kNames.at(static_cast<std::size_t>(code));
}

std::string Error::to_string() const {
  return std::string(errc_name(code)) + ": " + message;
}

void throw_exception_from_error(const Error& error, const boost::source_location& where) {
  throw std::logic_error("value of a failed Result at " + where.to_string() + ": " + error.to_string());
}

Error errno_error(std::string_view what, int err) {
  Errc code = Errc::io;
  if (err == ENOSPC || err == EDQUOT) code = Errc::no_space;
  if (err == ENOENT) code = Errc::not_found;
  if (err == EEXIST) code = Errc::exists;
  if (err == EROFS) code = Errc::read_only;
  std::array<char, 128> buffer{};
  const char* text = strerror_r(err, buffer.data(), buffer.size());
  return Error{code, std::string(what) + ": " + text, err};
}

Error with_context(std::string_view context, Error error) {
  error.message = std::string(context) + ": " + error.message;
  return error;
}

}  // namespace sluice

// The project's error type. One Errc for everything; fuse/, server/ and main translate it to errno, HTTP
// status and exit codes, each in one table.
#pragma once

#include <boost/system/result.hpp>
#include <string>
#include <string_view>

namespace sluice {

enum class Errc {
  invalid_argument,  ///< the caller's input is wrong: flag, config key, database name
  not_found,         ///< no such database, file, TXID
  exists,            ///< the file or database already exists
  busy,              ///< a conflicting lock is held; a retry may succeed
  read_only,         ///< this node is not the primary
  corrupt,           ///< bytes on disk or on the wire that fail their checks
  io,                ///< the operating system reported an error (see Error::sys_errno)
  no_space,          ///< ENOSPC or EDQUOT
  unsupported,       ///< the kernel, file system or peer cannot do this
  cancelled,         ///< stopped on request
  deadline,          ///< not finished in time
  unavailable,       ///< a peer cannot be reached, or closed the connection
  position,          ///< a change set does not follow the database's position
  protocol,          ///< a peer broke the protocol or speaks another version
  stale_epoch,       ///< from a primary whose epoch is over
  too_large,         ///< over a stated limit
  in_use,            ///< data directory or database held by another process
  internal,          ///< a bug that was contained
};

/// Lower-case name of `code`, for logs and JSON.
std::string_view errc_name(Errc code);

/// `message` states the cause, the affected object and any remedy. It has no final full stop.
struct Error {
  Errc code = Errc::internal;
  std::string message;
  int sys_errno = 0;  ///< errno, when the operating system reported it; else 0

  /// "io: write DATA/log/app.db/…seg: No space left on device"
  std::string to_string() const;
};

/// Called by Boost.System for value() on a failed Result, which is a bug. Throws std::logic_error.
[[noreturn]] void throw_exception_from_error(const Error& error, const boost::source_location& where);

/// A value or an Error. Dropping one fails the build; see ignore_error().
template <class T>
class [[nodiscard]] Result : public boost::system::result<T, Error> {
 public:
  using boost::system::result<T, Error>::result;
};

/// Drops a Result on purpose. The second argument tells the reader why a failure does no harm.
template <class T, std::size_t N>
void ignore_error(const Result<T>&, const char (& /*reason*/)[N]) {}

inline Error make_error(Errc code, std::string message) {
  return Error{code, std::move(message), 0};
}

/// An Error from errno; ENOSPC, ENOENT, EEXIST, EROFS get their own Errc. `what` names operation and file.
Error errno_error(std::string_view what, int err);

/// `error` with "context: " in front of its message.
Error with_context(std::string_view context, Error error);

/// The value of `result`, or `fallback` after any error. The third argument tells the reader why that does no
/// harm, whatever the error is.
template <class T, std::size_t N>
T value_or(Result<T> result, std::type_identity_t<T> fallback, const char (& /*reason*/)[N]) {
  return result.has_value() ? std::move(*result) : std::move(fallback);
}

/// Turns Errc::not_found into an empty value, and keeps all other errors. Use it where a deletion depends on
/// the value: what cannot be read is not empty.
template <class T>
Result<T> empty_if_missing(Result<T> result) {
  if (result.has_error() && result.error().code == Errc::not_found) return T();
  return result;
}

}  // namespace sluice

// TRY(expr) returns from the enclosing function with the error if the Result `expr` failed.
// TRY_ASSIGN(auto x, expr) does the same, and otherwise assigns the value.
#define SLUICE_CONCAT_INNER(a, b) a##b
#define SLUICE_CONCAT(a, b) SLUICE_CONCAT_INNER(a, b)
#define TRY_INNER(tmp, expr)                            \
  do {                                                  \
    auto&& tmp = (expr);                                \
    if (tmp.has_error()) return std::move(tmp).error(); \
  } while (false)
#define TRY(expr) TRY_INNER(SLUICE_CONCAT(try_result_, __COUNTER__), expr)
#define TRY_ASSIGN_INNER(tmp, decl, expr)             \
  auto&& tmp = (expr);                                \
  if (tmp.has_error()) return std::move(tmp).error(); \
  decl = std::move(*tmp)
#define TRY_ASSIGN(decl, expr) TRY_ASSIGN_INNER(SLUICE_CONCAT(try_assign_, __COUNTER__), decl, expr)

// Without optimisation, libstdc++ fills and grows a vector of std::byte with several calls for each byte. The
// linker would give that code to the product's libraries in a test program too, and some tests would spend
// nine tenths of their time in it. These definitions are not weak, so they take its place.
#include <cstddef>
#include <cstring>
#include <iterator>
#include <memory>

using MovedBytes = std::move_iterator<std::byte*>;

// NOLINTBEGIN(bugprone-std-namespace-modification): they have the same effect as the templates
template <>
std::byte* std::uninitialized_copy(MovedBytes first, MovedBytes last, std::byte* result) {
  if (first != last) std::memcpy(result, first.base(), static_cast<std::size_t>(last - first));
  return result + (last - first);
}

template <>
std::byte* std::uninitialized_fill_n(std::byte* first, std::size_t count, const std::byte& value) {
  if (count != 0) std::memset(first, static_cast<int>(value), count);
  return first + count;
}
// NOLINTEND(bugprone-std-namespace-modification)

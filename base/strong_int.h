// StrongInt<Tag, Rep>: an ordered, hashable integer type without implicit conversions.
#pragma once

#include <compare>
#include <functional>

namespace sluice {

template <class Tag, class Rep>
class StrongInt {
 public:
  constexpr StrongInt() = default;
  constexpr explicit StrongInt(Rep value) : value_(value) {}
  constexpr Rep value() const { return value_; }
  constexpr auto operator<=>(const StrongInt&) const = default;
  constexpr StrongInt next() const { return StrongInt(static_cast<Rep>(value_ + 1)); }

 private:
  Rep value_ = 0;
};

}  // namespace sluice

template <class Tag, class Rep>
struct std::hash<sluice::StrongInt<Tag, Rep>> {
  std::size_t operator()(const sluice::StrongInt<Tag, Rep>& v) const noexcept {
    return std::hash<Rep>{}(v.value());
  }
};

#include "backup/archive/catalog.h"

#include <algorithm>

namespace sluice::backup {

std::vector<Object> Catalog::level(int number) const {
  std::vector<Object> found;
  for (const Object& object : objects_)
    if (object.level == number) found.push_back(object);
  return found;
}

std::vector<Object> Catalog::points() const {
  std::vector<Object> found;
  for (const Object& object : objects_)
    if (found.empty() || found.back().max != object.max) found.push_back(object);
  return found;
}

std::vector<Object> Catalog::restorable_points() const {
  std::vector<Object> found;
  for (const Object& object : objects_) {
    const Txid reached = found.empty() ? Txid(0) : found.back().max;
    if (object.max > reached && object.min <= reached.next()) found.push_back(object);
  }
  return found;
}

// An object may overlap its predecessor, because it has the last version of each of its pages.
std::vector<Object> Catalog::plan(Txid txid, Txid from) const {
  std::vector<Object> by_start;
  for (const Object& object : objects_)
    if (object.max <= txid && (from == Txid(0) || object.min != Txid(1))) by_start.push_back(object);
  std::ranges::stable_sort(by_start, {}, &Object::min);
  std::vector<Object> chosen;
  auto next = by_start.begin();
  for (Txid reached = from; reached < txid; reached = chosen.back().max) {
    const Object* furthest = nullptr;
    for (; next != by_start.end() && next->min <= reached.next(); ++next)
      if (next->max > reached && (furthest == nullptr || *furthest < *next)) furthest = &*next;
    if (furthest == nullptr) return {};
    chosen.push_back(*furthest);
  }
  return chosen;
}

}  // namespace sluice::backup

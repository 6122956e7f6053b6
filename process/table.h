// Formatting for the command line's tables.
#pragma once

#include <string>
#include <vector>

namespace sluice {

/// "512 B", "1.5 MiB"
std::string human_bytes(double bytes);

/// Left-aligned columns. Every row has as many cells as the head.
class Table {
 public:
  explicit Table(std::vector<std::string> head) { rows_.push_back(std::move(head)); }
  void row(std::vector<std::string> cells) { rows_.push_back(std::move(cells)); }
  std::string render() const;

 private:
  std::vector<std::vector<std::string>> rows_;
};

}  // namespace sluice

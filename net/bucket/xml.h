#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

namespace sluice::net {

/// An element of an XML response.
struct XmlElement {
  std::string name;
  std::string text;
  std::vector<XmlElement> children;
  std::map<std::string, std::string> attributes{};

  /// Returns the root element. It has no name if `document` is malformed.
  static XmlElement parse(const std::string& document);
  /// The text of the first descendant called `descendant`; empty if there is none.
  std::string find(std::string_view descendant) const;
};

std::string xml_escape(std::string_view text);

}  // namespace sluice::net

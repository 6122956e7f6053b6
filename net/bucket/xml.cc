#include "net/bucket/xml.h"

#include <boost/property_tree/xml_parser.hpp>
#include <sstream>

namespace sluice::net {
namespace {

using boost::property_tree::ptree;

XmlElement to_element(const std::string& name, const ptree& tree) {
  XmlElement element{name, tree.data(), {}};
  for (const auto& [child_name, child] : tree) {
    if (child_name != "<xmlattr>") {
      element.children.push_back(to_element(child_name, child));
      continue;
    }
    for (const auto& [attribute, value] : child) element.attributes[attribute] = value.data();
  }
  return element;
}

/// The parser recurses, so deep nesting could overflow the stack. S3's documents have fewer than ten levels.
bool is_too_deep(std::string_view document) {
  constexpr int kMaxDepth = 1000;
  int depth = 0;
  for (std::size_t i = 0; i + 1 < document.size() && depth <= kMaxDepth; ++i) {
    if (document[i] == '<') depth += document[i + 1] == '/' ? -1 : 1;
    if (document[i] == '/' && document[i + 1] == '>') --depth;
    depth = std::max(depth, 0);
  }
  return depth > kMaxDepth;
}

}  // namespace

XmlElement XmlElement::parse(const std::string& document) {
  if (is_too_deep(document)) return {};
  try {
    std::istringstream in(document);
    ptree tree;
    boost::property_tree::read_xml(in, tree, boost::property_tree::xml_parser::no_comments);
    return tree.empty() ? XmlElement() : to_element(tree.front().first, tree.front().second);
  } catch (const boost::property_tree::ptree_error&) {
    return {};
  }
}

std::string XmlElement::find(std::string_view descendant) const {
  for (const XmlElement& child : children) {
    if (child.name == descendant) return child.text;
    if (std::string found = child.find(descendant); !found.empty()) return found;
  }
  return {};
}

std::string xml_escape(std::string_view text) {
  return boost::property_tree::xml_parser::encode_char_entities(std::string(text));
}

}  // namespace sluice::net

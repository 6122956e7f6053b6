#include "server/page/status_page.h"

#include <algorithm>
#include <array>

#include "base/check.h"
#include "page_files.h"

namespace sluice::server {
namespace {

struct PageFile {
  std::string_view name;
  std::string_view type;
  std::string_view content;
};

constexpr std::array kPageFiles = {PageFile{"", "text/html", kPageHtml},
                                   PageFile{"status.css", "text/css", kPageStyle},
                                   PageFile{"status.js", "text/javascript", kPageScript}};

}  // namespace

net::ServerResponse page_file(const std::vector<std::string>& path) {
  const auto* const found = std::ranges::find(kPageFiles, path.empty() ? "" : path.front(), &PageFile::name);
  CHECK(found != kPageFiles.end());
  const PageFile& file = *found;
  net::ServerResponse response;
  response.content_type = std::string(file.type) + "; charset=utf-8";
  response.body = file.content;
  // Applications choose the database names that the page shows. No string may ever become markup.
  response.headers = {
      {"Content-Security-Policy",
       "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
       "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"},
      {"X-Content-Type-Options", "nosniff"},
      {"Cache-Control", "no-cache"}};
  return response;
}

}  // namespace sluice::server

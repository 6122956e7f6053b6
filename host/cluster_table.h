#pragma once

#include <string>

#include "api/cluster_status.h"

namespace sluice::host {

/// The middle of `sluice status`: data, nodes, backups and changes of primary. Safe for a terminal.
std::string cluster_table(const ClusterStatus& status);
/// Such as "2 database(s) of 1.5 MiB, and 30 file(s)".
std::string data_summary(const ClusterStatus& status);
/// An empty line and a table; nothing if there are no points.
std::string point_lines(const char* title, const std::vector<backup::NamedPoint>& points);

}  // namespace sluice::host

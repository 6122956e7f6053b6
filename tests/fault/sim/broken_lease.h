// A faulty lease whose holder never learns of its expiry. The simulator must detect the resulting violation.
#pragma once

#include <memory>

#include "cluster/lease/lease.h"

namespace sluice::sim {

std::unique_ptr<cluster::Leaser> make_broken_leaser(std::unique_ptr<cluster::Leaser> real);

}  // namespace sluice::sim

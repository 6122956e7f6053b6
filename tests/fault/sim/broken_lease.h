// A fence that does not hold, for the simulation's own test: the holder of such a lease never learns that it
// is over.
#pragma once

#include <memory>

#include "cluster/lease/lease.h"

namespace sluice::sim {

std::unique_ptr<cluster::Leaser> make_broken_leaser(std::unique_ptr<cluster::Leaser> real);

}  // namespace sluice::sim

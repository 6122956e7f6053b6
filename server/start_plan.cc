#include "server/start_plan.h"

namespace sluice::server {

Setup setup_of(const Config& config) {
  if (config.volume) return Setup::volume;
  if (config.ephemeral) return Setup::ephemeral;
  if (config.lease.elects()) return Setup::member;
  if (config.backup.follow) return Setup::follower;
  return config.is_replica() ? Setup::static_replica : Setup::static_primary;
}

bool asks_backup(Setup setup, StartKind kind) {
  return setup == Setup::static_primary && kind == StartKind::cold;
}

Result<StartPlan> plan_start(Setup setup, StartKind kind, Mandate mandate) {
  using storage::Role;
  using Term = StartPlan::Term;
  using Upstream = StartPlan::Upstream;
  const bool is_cold = kind == StartKind::cold;
  switch (setup) {
    case Setup::static_primary:
      if (mandate == Mandate::inherited_lease) break;
      if (mandate == Mandate::superseded) return StartPlan{.role = Role::replica};
      return StartPlan{.role = Role::primary, .term = Term::static_epoch, .restores_empty_disk = is_cold};
    case Setup::static_replica:
    case Setup::follower:
      if (mandate != Mandate::as_configured) break;
      return StartPlan{
          .role = Role::replica,
          .upstream = setup == Setup::follower ? Upstream::backup : Upstream::configured_primary};
    case Setup::member:
    case Setup::ephemeral:
    case Setup::volume:
      if (mandate == Mandate::as_configured) return StartPlan{.resumes_election = !is_cold};
      // Only a volume keeps its lease while no process runs.
      if (mandate == Mandate::superseded || (is_cold && setup != Setup::volume)) break;
      return StartPlan{.role = is_cold ? std::optional(Role::primary) : std::nullopt,
                       .term = Term::inherited_lease,
                       .resumes_election = true};
  }
  return make_error(Errc::internal, "this kind of node cannot start in the state that it has found");
}

}  // namespace sluice::server

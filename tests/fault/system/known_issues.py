"""The combinations that a run leaves out, unless it has --known-issues. Each belongs to a known issue in CHANGELOG.md.

Remove an entry together with its issue. No check depends on this table.
"""

import dataclasses

from faults import FAULTS, Impact


@dataclasses.dataclass(frozen=True)
class KnownIssue:
    """With `workloads`, their clients pause in rounds that have one of the faults. Otherwise the faults do not occur."""

    title: str
    faults: set
    workloads: tuple = ()
    when: str = None  # a feature that the issue needs
    unless: str = None  # a feature that avoids it

    def affects(self, features):
        return (self.when is None or self.when in features) and self.unless not in features


def from_impact(impact):
    return {fault.name for fault in FAULTS.values() if fault.impact >= impact}


KNOWN_ISSUES = [
    KnownIssue("A failover or a recovery soon after a rename can lose the database",
               from_impact(Impact.HANDOFF) | {"restore_recent_moment"}, workloads=("names",)),
    KnownIssue("An election cannot fetch a commit that takes more than three seconds to transfer", {"kill_after_large_commit"}),
    KnownIssue("A primary with a broken disk or a closed port keeps the lease", {"break_disk_until_failover", "close_port_until_failover"}),
]

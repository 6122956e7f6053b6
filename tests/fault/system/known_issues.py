"""The combinations that a run leaves out, unless it has --known-issues. Each belongs to a known issue in CHANGELOG.md.

Remove an entry together with its issue. No check depends on this table.
"""

import dataclasses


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


KNOWN_ISSUES = [
    KnownIssue("An election cannot fetch a commit that takes more than three seconds to transfer", {"kill_after_large_commit"}),
    KnownIssue("A primary with a broken disk or a closed port keeps the lease", {"break_disk_until_failover", "close_port_until_failover"}),
]

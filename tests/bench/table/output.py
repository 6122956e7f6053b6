"""Formats the table, with the worst row first."""

from statistics import median

from report import short, table

LEGEND = """Each ratio divides this binary's time by the other's, so above 1 is slower. It is the median of the rounds; brackets give their range.
"10x" is the same at ten times the size. Growth divides the time at 10x by that at the small size, with the peer's growth in brackets."""


def ratios(samples, other):
    return [ours / theirs for ours, theirs in zip(samples.seconds["current"], samples.seconds[other], strict=True)]


def duration(samples):
    seconds = median(samples.seconds["current"])
    unit, per_second = ("s", 1) if seconds >= 1 else ("ms", 1e3) if seconds >= 1e-3 else ("us", 1e6)
    return f"{short(seconds * per_second)} {unit}"


def growth(small, large, name):
    return short(median(large.seconds[name]) / median(small.seconds[name]))


def with_range(values):
    return f"{median(values):.2f} ({min(values):.2f}-{max(values):.2f})"


def format_table(results):
    """`results` maps each row to its small and its large Samples."""
    has_previous = all("previous" in small.seconds for small, _ in results.values())
    judge = "previous" if has_previous else "peer"

    def badness(row):
        return max(median(ratios(samples, judge)) for samples in results[row])

    def cells(row):
        both = small, large = results[row]
        to_previous = [with_range(ratios(samples, "previous")) for samples in both if has_previous]
        to_peer = [short(median(ratios(samples, "peer"))) for samples in both]
        return [row.name, *to_previous, *to_peer, row.peer.name, small.size, *map(duration, both),
                f"{growth(small, large, 'current')} ({growth(small, large, 'peer')})"]

    head = ["row", *(["to previous", "10x"] if has_previous else []), "to peer", "10x", "peer", "small size", "time", "10x", "growth"]
    return table(head, [cells(row) for row in sorted(results, key=badness, reverse=True)]) + "\n\n" + LEGEND

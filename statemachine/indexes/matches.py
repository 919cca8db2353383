"""Indexes of the matches."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.schema.matches import Match, PairStanding
from statemachine.tallies import added, bins_of, flipped, sum_histograms

#: how the items and matches of repeated evaluations begin, and why these are void: they only check another match
AUDIT, AUDIT_OF = "audit/", "repeats "


class MatchIndexes:
    """What the matches of a plan, and those that a node played, add up to."""

    def __init__(self) -> None:
        super().__init__()
        #: by plan: the sums of its matches that are not void, by (name of the match, players in their order)
        self.meetings: dict[str, dict[tuple[str, str, str], PairStanding]] = {}
        #: how the games of a pair (config, a, b, number of classes) came out on each node, the latest pair last
        self.results_by_node: dict[tuple[str, str, str, int], tuple[tuple[str, tuple[int, ...]], ...]] = {}
        #: matches that another node repeated, with the match of the repetition
        self.audits: dict[str, str] = {}

    def _match(self, key: str, old: Match | None, new: Match) -> bool:
        """Matches are never deleted, and only become void."""
        self._sort_by_node(key, old, new)
        counted = new.counted
        if not counted or (old is None and new.voided):
            return False
        a, b = sorted((new.result.a, new.result.b))
        sums = self.meetings.setdefault(counted.plan, {})
        row = sums.get((counted.meeting, a, b)) or PairStanding(new.config, a, b)
        row = added(row, new.result, -1 if new.voided else 1)
        if row.matches:
            # A snapshot no longer shows whether a match with a histogram was among them.
            sums[counted.meeting, a, b] = row if any(row.histogram) else replace(row, histogram=())
        else:
            del sums[counted.meeting, a, b]
            if not sums:
                del self.meetings[counted.plan]
        return False

    def _sort_by_node(self, key: str, old: Match | None, new: Match) -> None:
        if old is None and key.startswith(AUDIT) and new.voided.startswith(AUDIT_OF):
            self.audits[new.voided.removeprefix(AUDIT_OF)] = key
            return
        result = new.result if new.result.a < new.result.b else flipped(new.result)
        bins = bins_of(result)
        pair = (new.config, result.a, result.b, len(bins))
        nodes = dict(self.results_by_node.pop(pair, ()) if old is None else self.results_by_node.get(pair, ()))
        if new.peer and not (old is None and new.voided):
            nodes[new.peer] = sum_histograms(nodes.get(new.peer, ()), bins, -1 if new.voided else 1)
        if kept := tuple(sorted((node, sums) for node, sums in nodes.items() if any(sums))):
            self.results_by_node[pair] = kept
        else:
            self.results_by_node.pop(pair, None)

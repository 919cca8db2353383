"""Indexes of match results."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.indexes.groups import adjust_count
from statemachine.origins import get_audited_match
from statemachine.schema.matches import Match, PairStanding
from statemachine.tallies import (
    NodeResults,
    add_match_to_node_results,
    add_match_to_standing,
    score_histogram,
    sum_histograms,
    swap_player_sides,
)


class MatchIndexes:
    """Match totals by plan and by the node that played the match."""

    def __init__(self) -> None:
        super().__init__()
        #: Totals of each plan's non-void matches, keyed by the match name and the two player names in sorted order.
        self.meetings: dict[str, dict[tuple[str, str, str], PairStanding]] = {}
        #: Per-node result histograms for each (config, player a, player b, number of bins). The most recent pair is
        #: last.
        self.results_by_node: dict[tuple[str, str, str, int], tuple[tuple[str, tuple[int, ...]], ...]] = {}
        #: The number of stored matches that are not void, by config.
        self.valid_match_counts: dict[str, int] = {}
        #: The ID of the audit match for each match that another node replayed.
        self.audits: dict[str, str] = {}
        #: The matches of each plan and gauntlet by match ID, oldest first, including voided matches.
        self.test_matches: dict[str, dict[str, Match]] = {}
        #: The totals of each plan and gauntlet, keyed by the node and the two player names in sorted order.
        self.test_results_by_node: dict[str, dict[tuple[str, str, str], NodeResults]] = {}
        #: For each test, the position in its book after the last opening that any of its matches was assigned.
        self.opening_stops: dict[str, int] = {}

    def _index_match(self, key: str, old: Match | None, new: Match | None) -> bool:
        """Index a new, voided or deleted match. Matches are not otherwise changed."""
        for match, delta in ((new, 1), (old, -1)):
            if match is not None and not match.voided:
                adjust_count(self.valid_match_counts, match.config, delta)
        if new is None:
            assert old is not None
            self._remove_match(key, old)
        else:
            self._index_match_results_by_node(key, old, new)
            self._update_test_totals(key, old, new)
        return False

    def _remove_match(self, key: str, match: Match) -> None:
        """Remove a match. The matches of a test are only deleted together, so its totals need not be subtracted."""
        self.audits.pop(get_audited_match(match), None)
        if not match.voided:
            self._index_match_results_by_node(key, match, replace(match, voided="deleted"))
        test_id = match.counted.plan if match.counted else match.gauntlet
        if not test_id:
            return
        remaining = self.test_matches[test_id]
        del remaining[key]
        for other in reversed(remaining.values()):
            if other.config == match.config:
                return
        for totals in (self.test_matches, self.test_results_by_node, self.opening_stops, self.meetings):
            totals.pop(test_id, None)
        # A user's work item can play for a test of another config.
        for name, other in remaining.items():
            self._update_test_totals(name, None, other)

    def _update_test_totals(self, key: str, old: Match | None, new: Match) -> None:
        in_plan = new.counted
        test_id = in_plan.plan if in_plan else new.gauntlet
        if test_id:
            self.test_matches.setdefault(test_id, {})[key] = new
            self._index_match_of_test(test_id, old, new)
        if not in_plan or (old is None and new.voided):
            return
        a, b = sorted((new.result.a, new.result.b))
        standings = self.meetings.setdefault(in_plan.plan, {})
        standing = standings.get((in_plan.meeting, a, b)) or PairStanding(new.config, a, b)
        standing = add_match_to_standing(standing, new.result, -1 if new.voided else 1)
        if standing.matches:
            # Drop an all-zero histogram, because a replica that loaded a snapshot cannot know that there was one.
            standings[in_plan.meeting, a, b] = standing if any(standing.histogram) else replace(standing, histogram=())
        else:
            del standings[in_plan.meeting, a, b]
            if not standings:
                del self.meetings[in_plan.plan]

    def _index_match_of_test(self, test_id: str, old: Match | None, new: Match) -> None:
        by_node = self.test_results_by_node.setdefault(test_id, {})
        a, b = sorted((new.result.a, new.result.b))
        results = by_node.get((new.peer, a, b)) or NodeResults()
        if old is not None:
            results = add_match_to_node_results(results, old, -1)
        by_node[new.peer, a, b] = add_match_to_node_results(results, new, 1)
        if new.openings:
            self.opening_stops[test_id] = max(self.opening_stops.get(test_id, 0), new.openings.stop)

    def _index_match_results_by_node(self, key: str, old: Match | None, new: Match) -> None:
        if old is None and (audited_match := get_audited_match(new)):
            self.audits[audited_match] = key
            return
        result = new.result if new.result.a < new.result.b else swap_player_sides(new.result)
        bins = score_histogram(result)
        pair = (new.config, result.a, result.b, len(bins))
        nodes = dict(self.results_by_node.get(pair, ()))
        if old is None:
            # A new match makes its pair the most recent one, which is inserted last.
            self.results_by_node.pop(pair, None)
        if new.peer and not (old is None and new.voided):
            nodes[new.peer] = sum_histograms(nodes.get(new.peer, ()), bins, -1 if new.voided else 1)
        nonempty = [(node, histogram) for node, histogram in nodes.items() if any(histogram)]
        if nonempty:
            self.results_by_node[pair] = tuple(sorted(nonempty))
        else:
            self.results_by_node.pop(pair, None)

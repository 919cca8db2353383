"""Avoids rematches in tournament pairings, using Edmonds' blossom algorithm for maximum matching."""

from __future__ import annotations

from collections.abc import Callable, Sequence

Pair = tuple[str, str]


def minimize_rematches(pairs: Sequence[Pair], have_played: Callable[[str, str], bool]) -> list[Pair]:
    """Return the pairs with opponents reassigned to minimize the number of rematches."""
    players = [player for pair in pairs for player in pair]
    matching = _BlossomMatcher(players, have_played)
    for a, b in pairs:
        if not have_played(a, b):
            matching.pair_players(a, b)
    partners = matching.partners
    for player in players:
        if player not in partners:
            matching.find_partner(player)
    unmatched = [player for player in players if player not in partners]
    for a, b in zip(unmatched[::2], unmatched[1::2], strict=True):
        matching.pair_players(a, b)
    places = {player: place for place, player in enumerate(players)}
    return [(first, partners[first]) for first in players if places[first] < places[partners[first]]]


class _BlossomMatcher:
    """A partial matching of players that have not played each other."""

    def __init__(self, players: Sequence[str], have_played: Callable[[str, str], bool]) -> None:
        self.partners: dict[str, str] = {}
        self._players = players
        self._have_played = have_played
        #: The predecessor of each player in the current augmenting-path search.
        self._before: dict[str, str] = {}
        #: The base of each player's blossom. A blossom is an odd cycle that is treated as a single player.
        self._base: dict[str, str] = {}

    def pair_players(self, a: str, b: str) -> None:
        self.partners[a], self.partners[b] = b, a

    def find_partner(self, player: str) -> None:
        """Match an unmatched player if an augmenting path leads to another unmatched player."""
        self._before, self._base = {}, {current: current for current in self._players}
        reached = {player: None}
        queue = [player]
        for current in queue:
            for neighbor in self._players:
                if self._have_played(current, neighbor) or self._base[current] == self._base[neighbor]:
                    continue
                if neighbor in reached:
                    for inner in self._contract_blossom(current, neighbor):
                        if inner not in reached:
                            reached[inner] = None
                            queue.append(inner)
                elif neighbor not in self._before:
                    self._before[neighbor] = current
                    if neighbor not in self.partners:
                        self._flip_augmenting_path(neighbor)
                        return
                    reached[self.partners[neighbor]] = None
                    queue.append(self.partners[neighbor])

    def _flip_augmenting_path(self, last: str | None) -> None:
        """Flip the matching along the augmenting path that ends at `last`."""
        while last is not None:
            predecessor = self._before[last]
            former_partner = self.partners.get(predecessor)
            self.pair_players(predecessor, last)
            last = former_partner

    def _contract_blossom(self, a: str, b: str) -> list[str]:
        """Contract the blossom formed by the edge between `a` and `b`, and return its members."""
        common_base = self._find_common_base(a, b)
        blossom_bases: set[str] = set()
        for current, neighbor in ((a, b), (b, a)):
            while self._base[current] != common_base:
                partner = self.partners[current]
                blossom_bases |= {self._base[current], self._base[partner]}
                self._before[current] = neighbor
                current, neighbor = self._before[partner], partner
        members = [current for current in self._players if self._base[current] in blossom_bases]
        self._base.update(dict.fromkeys(members, common_base))
        return members

    def _find_common_base(self, a: str, b: str) -> str:
        """Return the base of the lowest common ancestor of `a` and `b` in the search tree."""
        ancestors = {self._base[a]}
        while (base := self._base[a]) in self.partners:
            a = self._before[self.partners[base]]
            ancestors.add(self._base[a])
        while self._base[b] not in ancestors:
            b = self._before[self.partners[self._base[b]]]
        return self._base[b]

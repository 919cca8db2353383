"""New opponents for players who have met before, as far as there are any: Edmonds' algorithm for matchings."""

from __future__ import annotations

from collections.abc import Callable, Sequence

Pair = tuple[str, str]


def renewed(pairs: Sequence[Pair], met: Callable[[str, str], bool]) -> list[Pair]:
    """The pairs, with other partners where two have met before. As few as possible meet again."""
    players = [player for pair in pairs for player in pair]
    matching = _Matching(players, met)
    for a, b in pairs:
        if not met(a, b):
            matching.pair(a, b)
    partners = matching.partners
    for player in players:
        if player not in partners:
            matching.find_partner(player)
    left = [player for player in players if player not in partners]
    partners |= dict([*zip(left[::2], left[1::2], strict=True), *zip(left[1::2], left[::2], strict=True)])
    places = {player: place for place, player in enumerate(players)}
    return [(one, partners[one]) for one in players if places[one] < places[partners[one]]]


class _Matching:
    """Who plays whom so far."""

    def __init__(self, players: Sequence[str], met: Callable[[str, str], bool]) -> None:
        self.partners: dict[str, str] = {}
        self._players = players
        self._met = met
        #: from whom a player was reached in this search
        self._before: dict[str, str] = {}
        #: circles of an odd length count as one player, their base
        self._base: dict[str, str] = {}

    def pair(self, a: str, b: str) -> None:
        self.partners[a], self.partners[b] = b, a

    def find_partner(self, player: str) -> None:
        """Pair a player who is alone, if a chain of changed partners leads to another one who is."""
        self._before, self._base = {}, {one: one for one in self._players}
        reached = {player: None}
        queue = [player]
        for one in queue:
            for other in self._players:
                if self._met(one, other) or self._base[one] == self._base[other]:
                    continue
                if other in reached:
                    for inner in self._contract(one, other):
                        if inner not in reached:
                            reached[inner] = None
                            queue.append(inner)
                elif other not in self._before:
                    self._before[other] = one
                    if other not in self.partners:
                        self._change_partners(other)
                        return
                    reached[self.partners[other]] = None
                    queue.append(self.partners[other])

    def _change_partners(self, last: str | None) -> None:
        """Pair everybody on the way back from the last one with the one before."""
        while last is not None:
            one = self._before[last]
            following = self.partners.get(one)
            self.pair(one, last)
            last = following

    def _contract(self, a: str, b: str) -> list[str]:
        """Two who were reached make a circle: everybody in it can be reached from both sides."""
        top = self._common_base(a, b)
        inside: set[str] = set()
        for one, other in ((a, b), (b, a)):
            while self._base[one] != top:
                partner = self.partners[one]
                inside |= {self._base[one], self._base[partner]}
                self._before[one] = other
                one, other = self._before[partner], partner
        members = [one for one in self._players if self._base[one] in inside]
        self._base.update(dict.fromkeys(members, top))
        return members

    def _common_base(self, a: str, b: str) -> str:
        """Where the ways from the beginning to both part."""
        passed = {self._base[a]}
        while (one := self._base[a]) in self.partners:
            a = self._before[self.partners[one]]
            passed.add(self._base[a])
        while self._base[b] not in passed:
            b = self._before[self.partners[self._base[b]]]
        return self._base[b]

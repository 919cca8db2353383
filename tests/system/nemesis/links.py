"""Pure rules that determine whether a frame between two nodes is delivered, dropped or delayed."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass

#: (from, to): each direction has its own rule
Link = tuple[str, str]
FRAME_BYTES = 1 << 17


@dataclass(frozen=True, slots=True)
class Rule:
    """The faults on one link. `loss` is the fraction of frames dropped (1 cuts the link). Delays may reorder frames.

    `shut` blocks new connections in this direction, as NAT does. Connections opened from the other side still work.
    With `keeps_order`, jitter does not reorder frames, as on a healthy route.
    """

    loss: float = 0.0
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    shut: bool = False
    keeps_order: bool = False
    #: Larger frames are dropped.
    max_frame_bytes: int = FRAME_BYTES

    def over(self, other: Rule) -> Rule:
        """Combine this rule with another rule."""
        loss = 1 - (1 - self.loss) * (1 - other.loss)
        delay_ms, jitter_ms = self.delay_ms + other.delay_ms, self.jitter_ms + other.jitter_ms
        shut, keeps_order = self.shut or other.shut, self.keeps_order or other.keeps_order
        return Rule(loss, delay_ms, jitter_ms, shut, keeps_order, min(self.max_frame_bytes, other.max_frame_bytes))


CUT = Rule(loss=1.0)
SHUT = Rule(shut=True)
Rules = Mapping[Link, Rule]


def between(one: Iterable[str], other: Iterable[str], rule: Rule = CUT) -> dict[Link, Rule]:
    """Apply a rule in both directions between two groups."""
    others = list(other)
    return {link: rule for a in one for b in others if a != b for link in ((a, b), (b, a))}


def towards(source: Iterable[str], target: Iterable[str], rule: Rule = CUT) -> dict[Link, Rule]:
    """Apply a rule in one direction only."""
    targets = list(target)
    return {(a, b): rule for a in source for b in targets if a != b}


def merged(layers: Iterable[Rules]) -> dict[Link, Rule]:
    """Combine the rules of concurrent faults."""
    together: dict[Link, Rule] = {}
    for layer in layers:
        for link, rule in layer.items():
            together[link] = rule.over(together.get(link, Rule()))
    return together


def encode(rules: Rules) -> str:
    """Encode the rules as one input line for the switch."""
    return json.dumps([[*link, asdict(rule)] for link, rule in rules.items()])


def decode(line: str) -> dict[Link, Rule]:
    return {(a, b): Rule(**rule) for a, b, rule in json.loads(line)}


def begins_connection(frame: bytes) -> bool:
    """Return whether an Ethernet frame opens a TCP connection over IPv4."""
    if len(frame) < 54 or frame[12:14] != b"\x08\x00" or frame[23] != 6:
        return False
    flags = frame[14 + 4 * (frame[14] & 0x0F) + 13]
    syn, ack = 0x02, 0x10
    return flags & (syn | ack) == syn

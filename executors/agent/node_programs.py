"""`NodePrograms`: what a node tells the cluster of programs, so that it gets no item that cannot run there.

A template whose tree or program is missing is named until that is there, or the template changes. Where that cannot be
seen, as with a build, one item tries again after a while, and each time after twice as long. A version whose
packed code could not be fetched is tried again as soon as another node holds it.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from statemachine import queries
from statemachine.queries import ResolvedInput
from statemachine.settings.templates import Template
from statemachine.state import State

#: the feature level from which nodes tell it
TOLD_LEVEL = 3
#: before something that failed is tried again, the first time and at most
PAUSE_S, LONGEST_PAUSE_S = 60.0, 14_400.0
#: of a reason
MAX_CHARS = 500


@dataclass(slots=True)
class Lack:
    """Why something cannot run here, and when that may be over."""

    why: str
    template: Template | None
    #: one of these is there again
    paths: Sequence[str]
    times: int
    until_s: float


class NodePrograms:
    """Belongs to the agent's loop. `tell` is called when the cluster should know something at once."""

    def __init__(self, tell: Callable[[], None] = lambda: None) -> None:
        self._tell = tell
        #: by the name of a template or the digest of a version; stays after `until_s`, since it counts
        self._lacks: dict[str, Lack] = {}
        #: by the digest of a version that could not be fetched: the nodes that were known to have it
        self._failed_sources: dict[str, set[str]] = {}

    def failed(
        self,
        name: str,
        why: str,
        now_s: float,
        template: Template | None = None,
        paths: Sequence[str] = (),
        *,
        lasting: bool = False,
    ) -> None:
        """Something cannot run here; `lasting`: until `look` finds a change."""
        last = self._lacks.get(name)
        if last is not None and now_s < last.until_s:
            return  # they were tried together
        times = last.times + 1 if last is not None else 0
        until_s = math.inf if lasting else now_s + min(PAUSE_S * 2**times, LONGEST_PAUSE_S)
        self._lacks[name] = Lack(why[:MAX_CHARS], template, paths, times, until_s)
        self._tell()

    def not_fetched(self, packed: ResolvedInput) -> None:
        """Record that none of the sources of a version delivered it."""
        self._failed_sources[packed.digest] = _sources(packed)

    def retry_fetches(self, state: State) -> None:
        """End the pause of each version that has gained a source since it could not be fetched."""
        for digest, before in list(self._failed_sources.items()):
            now = self._failed_sources[digest] = _sources(queries.resolve(state, "", digest))
            if now - before:
                del self._failed_sources[digest]
                self._lacks.pop(digest, None)

    def told(self, now_s: float) -> dict[str, str]:
        """What the cluster should know."""
        return {name: lack.why for name, lack in sorted(self._lacks.items()) if now_s < lack.until_s}

    def look(self, templates: Mapping[str, Template]) -> None:
        """Forget what is there again, or was changed. Blocks on the disk, on any thread."""
        for name, lack in list(self._lacks.items()):
            changed = lack.template is not None and templates.get(name) != lack.template
            if changed or any(map(os.path.exists, lack.paths)):
                self._lacks.pop(name, None)


def _sources(packed: ResolvedInput) -> set[str]:
    return {node for node, _ in (*packed.holders, *packed.store_nodes)}

"""Keeps the order and the names of all tests. A name depends on all earlier tests, so it is computed only once."""

from __future__ import annotations

import weakref
from collections import deque
from itertools import islice
from operator import attrgetter

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.protocol.player_tests import classify_gauntlet_kind
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.origins import Purpose
from statemachine.errors import Code
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.generated_ids import shorten_random_id
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS

#: Number of tests that are named in one read of the cluster state.
TESTS_PER_READ = 2_000


class PlayerTestNames:
    """The names of gating tests, regression tests and A/B tests. Use an instance only within reads of the state."""

    def __init__(self) -> None:
        #: The state and its number of deletions. Tests are only deleted together with their config.
        self._origin: tuple[weakref.ref[State], int] | None = None
        self._forget_tests()

    def _forget_tests(self) -> None:
        #: The name of each test by its ID, oldest first.
        self.by_id: dict[str, str] = {}
        self._ids_by_name: dict[str, str] = {}
        self._repeat_counts: dict[str, int] = {}
        self._configs: set[str] = set()
        self._unnamed: deque[TwoPlayerTest] = deque()
        self._gauntlet_count = self._plan_count = 0

    def name_new_tests(self, state: State) -> bool:
        """Name some of the tests that are new since the last call. Return whether all tests have names."""
        origin = weakref.ref(state), sum(tombstone.count for tombstone in state.tombstones.values())
        if origin != self._origin:
            self._origin = origin
            self._forget_tests()
        new_plans = islice(reversed(state.plans.values()), len(state.plans) - self._plan_count)
        new_tests: list[TwoPlayerTest] = [
            *islice(reversed(state.gauntlets.values()), len(state.gauntlets) - self._gauntlet_count),
            *(plan for plan in new_plans if plan.spec.format in AB_TEST_FORMATS),
        ]
        self._gauntlet_count, self._plan_count = len(state.gauntlets), len(state.plans)
        self._unnamed += sorted(new_tests, key=attrgetter("seq"))
        for _ in range(min(len(self._unnamed), TESTS_PER_READ)):
            self._name_test(self._unnamed.popleft())
        return not self._unnamed

    def _name_test(self, test: TwoPlayerTest) -> None:
        """Later tests that would get the same name are numbered from 2."""
        test_id, origin = get_test_name(test), get_test_origin(test)
        if isinstance(test, Gauntlet) and origin.purpose in (Purpose.GATING, Purpose.REGRESSION_CHECK):
            short_id = f"{classify_gauntlet_kind(test)}-g{origin.generation}"
        else:
            short_id = shorten_random_id(test_id)
        name = plain_name = f"{test.spec.config}/{short_id}"
        while name in self._ids_by_name:
            self._repeat_counts[plain_name] = self._repeat_counts.get(plain_name, 1) + 1
            name = f"{plain_name}.{self._repeat_counts[plain_name]}"
        self.by_id[test_id] = name
        self._ids_by_name[name] = test_id
        self._configs.add(test.spec.config)

    def get_test(self, state: State, name: str) -> TwoPlayerTest:
        test_id = self._ids_by_name[name]
        return state.gauntlets.get(test_id) or state.plans[test_id]

    def resolve_name(self, word: str) -> str:
        """Return the full name of the only test with an ID or a name, which may lack its config. Raises Problem."""
        if word in self.by_id:
            return self.by_id[word]
        spellings = (word, *(f"{config}/{word}" for config in sorted(self._configs)))
        matches = [name for name in spellings if name in self._ids_by_name]
        if len(matches) > 1:
            raise Problem(Code.CONFLICT, f"several tests have the name {word!r}; use one of {', '.join(matches[:10])}")
        if not matches:
            hint = similar_ids_hint(word, reversed(self.by_id.values())) or "; run `ringrift-node tests list`"
            raise Problem(Code.NOT_FOUND, f"unknown test {word!r}{hint}")
        return matches[0]

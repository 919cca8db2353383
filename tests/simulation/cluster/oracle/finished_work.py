"""Asserts that `retention.pipeline_items` bounds the finished work, and deletes nothing but routine items."""

from __future__ import annotations

from statemachine.feature_levels import KEPT_TEST_GAMES
from statemachine.schema.work import OPEN_WORK, Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import is_from_user
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.simulation.cluster.world import World

#: The cluster deletes items only when it applies an entry.
DELAY_MS = 5 * MINUTE_MS


class FinishedWorkOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The finished items of the previous check. Only the configs that nobody deletes count.
        self._items: list[Work] = []
        #: The items whose test was running at the previous check. A test keeps its items and their game records.
        self._items_of_running_tests: set[str] = set()

    def observe_restore(self) -> None:
        self._items = []

    def check_items(self) -> None:
        state = self._world.state
        for item in self._items:
            if item.work not in state.work:
                self._check_deletion(item)
        items = state.work.values()
        self._items = [item for item in items if item.status not in OPEN_WORK and item.spec.config in CONFIGS]
        tests = (*state.plans.items(), *state.gauntlets.items()) if state.cluster.supports(KEPT_TEST_GAMES) else ()
        running_tests = {name for name, test in tests if test.status == "running"}
        self._items_of_running_tests = {item.work for item in self._items if item.spec.gauntlet in running_tests}
        self._check_limit()

    def _check_deletion(self, item: Work) -> None:
        state = self._world.state
        is_protected = is_from_user(item) or item.spec.work_type == "training" or item.status == "failed"
        min_age_ms = HOUR_MS if state.retention.pipeline_items and not is_protected else state.retention.work_ms
        age_ms = state.now_ms - item.finished_at_ms
        test = state.plans.get(item.spec.gauntlet) or state.gauntlets.get(item.spec.gauntlet)
        if item.work in self._items_of_running_tests and test is not None and test.status == "running":
            self._world.findings.report(Rule.FILES, f"{item.work} was deleted, although its test is running")
        elif age_ms < min_age_ms:
            self._world.findings.report(Rule.FILES, f"{item.work} was deleted after {age_ms // MINUTE_MS} minutes")

    def _check_limit(self) -> None:
        state = self._world.state
        limit = state.retention.pipeline_items
        items = (item for item in self._items if item.origin and not is_from_user(item))
        # The cluster deletes the surplus when its clock next advances.
        items = (item for item in items if item.finished_at_ms < state.now_ms)
        selfplay_items = [item for item in items if item.spec.work_type == "selfplay" and item.status != "failed"]
        old_count = sum(state.now_ms - item.finished_at_ms > HOUR_MS + DELAY_MS for item in selfplay_items)
        # Each rented machine can keep the items of its last useful job and of its failed jobs.
        retained_count = len(state.index.useful_jobs) + sum(map(len, state.index.wasted_jobs.values()))
        if limit and len(selfplay_items) > limit and old_count > retained_count:
            description = f"{len(selfplay_items)} finished self-play items exceed the limit of {limit}"
            self._world.findings.report(Rule.LEFTOVERS, description)

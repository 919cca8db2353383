"""The phases of one continuous run. Each phase yields its figures, with the bounds that they must stay within."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace as replace_workload
from itertools import pairwise
from typing import NamedTuple
from unittest import mock

from msgspec.structs import replace

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.controllers.experiments.growth_rules import MATURE_GENERATION
from ringrift_cluster.extensions.learner.growth_limits import enable_growth
from ringrift_cluster.extensions.learner.openspiel_settings import choose_default_hyperparameters
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.accounting.durations import estimate_duration
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.old_files import list_old_files
from statemachine.models.networks import list_growth_attempts
from tests.simulation.generations.simulation import (
    FAST,
    MAX_STEP_S,
    OTHER_FAST,
    SLOW,
    GenerationsSimulation,
    compute_diminishing_gain,
)
from tests.simulation.generations.workloads import KEY, Workload, build_othello, build_project

HOUR_S, DAY_S = 3_600, 86_400
START_S = 10
PERMANENT_MACHINES = (FAST, FAST, SLOW)
#: These groups join one after another, and then leave together.
JOINING_MACHINES = ((SLOW, SLOW), (OTHER_FAST,))
#: The generations for which a fleet stays the same, and over which a rate is measured.
PERIOD_GENERATIONS = 50
#: The largest part of the generations in which machines join and leave.
CHANGING_FLEET_SHARE = 0.3
MAX_UNREPORTED_PLATEAU_GENERATIONS = 600
#: Lower limits than the product's, which the run reaches early. Each further file would slow every retention pass.
MAX_OLD_FILES = {"games": 200, "model": 20}


class Figure(NamedTuple):
    name: str
    value: float
    minimum: float = -math.inf
    maximum: float = math.inf

    @property
    def is_acceptable(self) -> bool:
        return self.minimum <= self.value <= self.maximum


class Period(NamedTuple):
    seconds: float
    games: float
    samples: float
    capacity_s: float
    other_work_s: float

    @property
    def games_per_s(self) -> float:
        return self.games / self.seconds


def build_growing_othello() -> Workload:
    workload = build_othello(len(PERMANENT_MACHINES), START_S)
    sizes = choose_default_hyperparameters(measure_game_properties("othello"), gpu=True)
    return replace_workload(workload, config=enable_growth(workload.config, sizes, 64))


def build_stateless_project(promote: str = "test") -> Workload:
    """A collapse never rewinds a state, so only a trainer without state can lose training."""
    workload = build_project(len(PERMANENT_MACHINES), START_S)
    templates = {name: replace(template, state=False) for name, template in workload.templates.items()}
    config = replace(workload.config, gate=replace(workload.config.gate, promote=promote))
    return replace_workload(workload, config=config, templates=templates)


WORKLOADS: dict[str, Callable[[], Workload]] = {
    "othello": build_growing_othello,
    "project": build_stateless_project,
    "ungated": lambda: build_stateless_project("always"),
}


@contextmanager
def _start_run(workload: Workload, seed: int, scatter_elo: float) -> Iterator[GenerationsSimulation]:
    with (
        mock.patch("statemachine.cluster.control.MAX_STEP_MS", MAX_STEP_S * 1_000),
        # A shorter history saves CPU time, and suffices for six machines.
        mock.patch("ringrift_cluster.controllers.evaluation.time_limits.MAX_RECENT_MATCHES", 60),
        mock.patch("statemachine.artifacts.old_files.MAX_OLD_FILES", MAX_OLD_FILES),
    ):
        run = GenerationsSimulation(workload, seed, scatter_elo)
        for gpu in PERMANENT_MACHINES:
            run.add_machine(gpu)
        yield run


def run_all_phases(workload: Workload, seed: int, generations: int, scatter_elo: float) -> Iterator[Figure]:
    with _start_run(workload, seed, scatter_elo) as run:
        run.run_generations(generations, until=lambda: run.elapsed_s >= HOUR_S)
        second_hour = _measure_period(run, until=lambda: run.elapsed_s >= 2 * HOUR_S)
        yield from _change_fleet(run, int(CHANGING_FLEET_SHARE * generations))
        yield from _gain_slowly(run, generations, second_hour)
        if workload.config.gate.promote != "always":
            yield from _lose_suddenly(run)
        yield from _decline_slowly(run)
        yield Figure("internal errors", run.machine.internal_errors, maximum=0)


def run_until_plateau(seed: int, scatter_elo: float) -> Iterator[Figure]:
    """A plateau must last a quarter of its run, so a separate, young run shows a plateau at the lowest cost."""
    with _start_run(build_growing_othello(), seed, scatter_elo) as run:
        run.draw_elo_gain = lambda _: 10
        run.run_generations(MATURE_GENERATION)
        yield Figure("progress: generations with the alert not_learning", run.alert_counts["not_learning"], maximum=0)
        yield Figure("progress: growth attempts", len(list_growth_attempts(run.state, KEY)), maximum=0)
        run.draw_elo_gain = lambda _: 0
        run.run_generations(MAX_UNREPORTED_PLATEAU_GENERATIONS + 1, until=lambda: run.alert_counts["not_learning"])
        delay = run.generations - MATURE_GENERATION
        yield Figure("plateau: generations until not_learning", delay, maximum=MAX_UNREPORTED_PLATEAU_GENERATIONS)
        run.run_generations(1)
        yield Figure("plateau: growth attempts", len(list_growth_attempts(run.state, KEY)), minimum=1, maximum=1)
        yield Figure("internal errors", run.machine.internal_errors, maximum=0)


def _read_counters(run: GenerationsSimulation) -> Period:
    return Period(run.elapsed_s, run.state.totals[KEY].games, run.samples, run.capacity_s, run.other_work_s)


def _measure_period(run: GenerationsSimulation, until: Callable[[], bool] = lambda: False) -> Period:
    start = _read_counters(run)
    run.run_generations(PERIOD_GENERATIONS, until)
    return Period(*(after - before for before, after in zip(start, _read_counters(run), strict=True)))


def _change_fleet(run: GenerationsSimulation, generations: int) -> Iterator[Figure]:
    cycles = []
    for _ in range(max(generations // (PERIOD_GENERATIONS * (len(JOINING_MACHINES) + 1)), 1)):
        periods = [_measure_period(run)]
        for group in JOINING_MACHINES:
            for gpu in group:
                run.add_machine(gpu)
            periods.append(_measure_period(run))
        run.remove_nodes(run.names[len(PERMANENT_MACHINES) :])
        cycles.append(periods)
    periods = [period for cycle in cycles for period in cycle]
    game_s = run.costs.selfplay_game_s
    shares = (period.games * game_s / (period.capacity_s - period.other_work_s) for period in periods)
    yield Figure("games, % of those possible beside training and matches", 100 * min(shares), minimum=90)
    shares = (period.games * game_s / period.capacity_s for period in periods)
    yield Figure("games, % of those possible without training and matches", 100 * min(shares))
    ratios = (after.games_per_s / before.games_per_s for cycle in cycles for before, after in pairwise(cycle))
    yield Figure("games after machines have joined, % of the earlier rate", 100 * min(ratios), minimum=100)


def _gain_slowly(run: GenerationsSimulation, generations: int, second_hour: Period) -> Iterator[Figure]:
    run.run_generations(generations // 2 - run.generations)
    halfway_games = _count_needed_games(run)
    early_attempts = len(list_growth_attempts(run.state, KEY))
    run.run_generations(generations - PERIOD_GENERATIONS - run.generations)
    yield from _compare_with_young_run(run, "at the end", second_hour, halfway_games)
    yield Figure("simulated days", run.elapsed_s / DAY_S)
    _add_games_until_day(run, 90)
    run.run_generations(PERIOD_GENERATIONS // 2)
    yield from _compare_with_young_run(run, "on day 90", second_hour, halfway_games)
    yield Figure("training that the head keeps, %", 100 * run.head.training_jobs / run.generations, minimum=98)
    for kind in ("regression", "not_learning"):
        yield Figure(f"generations with the alert {kind}", run.alert_counts[kind], maximum=0)
    yield Figure("generations with the alert collapse", run.alert_counts["collapse"])
    yield Figure("growth attempts in the first half", early_attempts)
    yield Figure("later growth attempts", len(list_growth_attempts(run.state, KEY)) - early_attempts, maximum=0)


def _compare_with_young_run(
    run: GenerationsSimulation, age: str, second_hour: Period, halfway_games: int
) -> Iterator[Figure]:
    period = _measure_period(run)
    yield Figure(f"games {age}, % of the second hour", 100 * period.games_per_s / second_hour.games_per_s, minimum=90)
    timing = run.state.timings[KEY].matches
    start_s = estimate_duration(timing).start_ms / 1_000 if timing else 0
    yield Figure(f"assumed start-up of a match {age}, % of the truth", 100 * start_s / START_S, maximum=500)
    if second_hour.samples:
        ratio = (period.samples / period.seconds) / (second_hour.samples / second_hour.seconds)
        yield Figure(f"samples {age}, % of the second hour", 100 * ratio, minimum=90)
    yield Figure(f"needed games {age}, % of halfway", 100 * _count_needed_games(run) / halfway_games, maximum=125)
    old_share = len(list_old_files(run.state, FileNeeds(run.state))) / sum(MAX_OLD_FILES.values())
    # The bound allows for the games that arrive between two passes of retention.
    yield Figure(f"old files {age}, % of the limit", 100 * old_share, maximum=125)


def _count_needed_games(run: GenerationsSimulation) -> int:
    digests = FileNeeds(run.state).collect_needed_games(KEY)
    return sum(run.state.artifacts[digest].counts["games"] for digest in digests)


def _add_games_until_day(run: GenerationsSimulation, day: int) -> None:
    """Age the config by raising its totals, from which the window and the automatic sizes are computed."""
    totals = run.state.totals[KEY]
    games = int(totals.games * max(day * DAY_S / run.elapsed_s - 1, 0))
    run.state.totals[KEY] = replace(
        totals,
        games=totals.games + games,
        positions=totals.positions + games * run.costs.positions_per_game,
        games_at_training=totals.games_at_training + games,
    )


def _lose_suddenly(run: GenerationsSimulation) -> Iterator[Figure]:
    sound_head, first_generation = run.head, run.generations
    run.draw_elo_gain = lambda _: -300
    run.run_generations(1)
    run.draw_elo_gain = compute_diminishing_gain
    run.run_generations(PERIOD_GENERATIONS, until=lambda: run.head.learned_elo > sound_head.learned_elo - 100)
    yield Figure("sudden loss: generations until training is sound", run.generations - first_generation, maximum=12)
    discarded_jobs = max(sound_head.training_jobs + 1 - run.head.training_jobs, 0)
    yield Figure("sudden loss: earlier training jobs that are discarded", discarded_jobs, maximum=12)
    run.run_generations(PERIOD_GENERATIONS // 2)


def _has_decline_alert(run: GenerationsSimulation) -> bool:
    return any(alert.kind in ("regression", "collapse") for alert in find_state_alerts(run.state))


def _decline_slowly(run: GenerationsSimulation) -> Iterator[Figure]:
    if _has_decline_alert(run):  # An alert about earlier collapses must not count as a report of this decline.
        run.run_generations(4 * PERIOD_GENERATIONS, until=lambda: not _has_decline_alert(run))
    peak_elo = run.head.learned_elo
    run.draw_elo_gain = lambda _: -2
    run.alert_counts.clear()
    first_generation = run.generations
    # Against a lucky champion, the gate can report and reverse the decline before the trend has a verdict.
    run.run_generations(2 * PERIOD_GENERATIONS, until=lambda: _has_decline_alert(run))
    yield Figure("slow decline: reported as a collapse", run.alert_counts["collapse"])
    yield Figure("slow decline: Elo lost until the alert", 2 * (run.generations - first_generation), maximum=99)
    # The first collapse can end the alert `regression`, and only the third collapse starts a lasting alert.
    run.run_generations(2 * PERIOD_GENERATIONS)
    silent_generations = 0
    for _ in range(2 * PERIOD_GENERATIONS):
        run.run_generations(1)
        silent_generations += not _has_decline_alert(run)
    yield Figure("slow decline: later generations without an alert", silent_generations, maximum=0)
    best_elo = max(truth.learned_elo for digest, truth in run.truths.items() if digest in run.state.artifacts)
    yield Figure("slow decline: Elo from the peak to the best stored model", peak_elo - best_elo, maximum=50)

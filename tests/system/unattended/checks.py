"""Judges the record of a run. Each `check_` function yields one sentence per violation."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from statistics import median
from typing import NamedTuple

from tests.system.unattended.record import CONFIGS, SLEEPER, STARTER, Outage, Record, Sample, Usage

MAX_STANDSTILL_S = 120
#: Self-play alone is no progress. Generations lengthen as a config matures, so this limit is much longer.
MAX_TIME_WITHOUT_MODEL_S = 900
#: The time within which `status` must show a change: `timing.suspect_after_ms`, and one heartbeat.
DETECTION_S = 60
#: The leader notices the loss of a voter from its connection, and the voters notice the loss of the leader.
VOTER_DETECTION_S = 15
#: Alerts about the strength of the models, which no fact on the machines can refute.
LEARNING_ALERTS = frozenset({"not_learning", "regression", "strength_falling", "rolled_back", "collapse"})
#: The alerts that the loss or the replacement of one machine can justify.
OUTAGE_ALERTS = frozenset({"node_missing", "node_unreachable", "not_ready", "under_replicated_models", "voter_silent"})
NODE_COUNT, VOTER_COUNT = 6, 3
#: A younger node process is still filling its caches and its Raft log.
MIN_NODE_AGE_S = 1800
#: The amount of each resource that a node may gain per hour, and the amount by which it varies with the node's jobs.
#: Memory grows with the retained work items, events and log entries, by up to 33 MiB per hour with this workload.
MAX_GROWTH = {"memory_bytes": (45 << 20, 0), "open_files": (0, 10), "threads": (0, 3), "processes": (0, 3)}
#: The intervals whose growth is compared. Their median ignores a single step, as from a snapshot or an election.
GROWTH_INTERVAL_S = 180
_SUMMARY = re.compile(r"^Cluster +([a-z ]+): (\d+) of (\d+) nodes, (\d+) of (\d+) voters", re.MULTILINE)


class Gap(NamedTuple):
    duration_s: float
    start_s: float
    subject: str

    def __str__(self) -> str:
        return f"{self.subject} for {self.duration_s:.0f} s from minute {self.start_s / 60:.1f}"


def list_gaps(times_s: Sequence[float], subject: str) -> list[Gap]:
    return [Gap(end_s - start_s, start_s, subject) for start_s, end_s in pairwise(times_s)]


def list_program_times(record: Record, config: str, stage: str = "") -> list[float]:
    """Return the times at which a program of a config was running."""
    return [
        activity.at_s
        for activity in record.activities
        if any(program.config == config and stage in ("", program.stage) for program in activity.programs)
    ]


def _list_result_times(record: Record, config: str) -> list[float]:
    """Return the times at which a config had new games or a new model, and the ends of the observation."""
    results = [(sample.end_s, sample.configs[config]) for sample in record.samples if config in sample.configs]
    times_s = [
        at_s
        for (_, earlier), (at_s, later) in pairwise(results)
        if later.games > earlier.games or later.generations > earlier.generations
    ]
    return [record.samples[0].end_s, *times_s, record.samples[-1].end_s]


def list_standstills(record: Record) -> Iterator[Gap]:
    """Yield the periods in which a config ran no program, had no result, or waited for its interrupted trainer."""
    end_s = record.activities[-1].at_s
    for config in CONFIGS:
        yield from list_gaps([*(list_program_times(record, config) or [0]), end_s], f"{config} ran no program")
        yield from list_gaps(_list_result_times(record, config), f"{config} stored no games and no model")
        training_times_s = list_program_times(record, config, "training")
        for outage in record.outages:
            if _interrupts_trainer(record, outage, config):
                restart_s = next((at_s for at_s in training_times_s if at_s > outage.start_s + 2), end_s)
                # A trainer that was only cut off can finish, and report its model when its machine returns.
                model_s = next((at_s for at_s in _list_model_times(record, config) if at_s > outage.start_s), end_s)
                duration_s = min(restart_s, model_s) - outage.start_s
                yield Gap(duration_s, outage.start_s, f"{config} waited for its interrupted trainer")


def _interrupts_trainer(record: Record, outage: Outage, config: str) -> bool:
    last_activity = next(activity for activity in reversed(record.activities) if activity.at_s < outage.start_s)
    places = {(program.machine, program.config, program.stage) for program in last_activity.programs}
    return (outage.machine, config, "training") in places


def _list_model_times(record: Record, config: str) -> list[float]:
    samples = [sample for sample in record.samples if config in sample.configs]
    return [
        later.end_s
        for earlier, later in pairwise(samples)
        if later.configs[config].generations > earlier.configs[config].generations
    ]


def list_periods_without_model(record: Record) -> Iterator[Gap]:
    for config in CONFIGS:
        times_s = [record.fleet_ready_s, *_list_model_times(record, config), record.samples[-1].end_s]
        yield from list_gaps(times_s, f"{config} trained no model")


def check_progress(record: Record) -> Iterator[str]:
    yield from (str(gap) for gap in list_standstills(record) if gap.duration_s > MAX_STANDSTILL_S)
    yield from (str(gap) for gap in list_periods_without_model(record) if gap.duration_s > MAX_TIME_WITHOUT_MODEL_S)


def check_champions_and_states(record: Record) -> Iterator[str]:
    known_champions = {STARTER: record.first_champions}
    known_trainings: dict[str, int] = {}
    for sample in record.samples:
        for name, config in sample.configs.items():
            subject = f"minute {sample.start_s / 60:.1f}: {name}"
            earlier_champions = known_champions.get(name, ())
            if config.champions[: len(earlier_champions)] != earlier_champions:
                yield f"{subject} has lost champions from its history"
            if config.champions and not config.has_champion_file:
                yield f"{subject} has no intact file of its champion"
            if config.state_trainings != config.state_generation:
                yield f"{subject} has a state of {config.state_trainings} jobs at g{config.state_generation}"
            if config.state_generation < known_trainings.get(name, 0):
                yield f"{subject} has returned to the state of g{config.state_generation}"
            known_champions[name] = config.champions
            known_trainings[name] = config.state_generation
    if not known_trainings.get(SLEEPER):
        yield f"{SLEEPER} has no training state at the end"


def check_status(record: Record) -> Iterator[str]:
    program_times_s = {config: list_program_times(record, config) for config in CONFIGS}
    for sample in record.samples:
        for problem in _find_false_statements(record, sample, program_times_s):
            yield f"minute {sample.start_s / 60:.1f}: {problem}"
    for earlier, later in pairwise(record.samples):
        for problem in _find_false_rows(earlier, later):
            yield f"minute {later.start_s / 60:.1f}: {problem}"
    for kind, sentence in record.samples[-1].alerts:
        yield f"the alert {kind} remains at the end: {sentence}"


def _find_false_rows(earlier: Sample, later: Sample) -> Iterator[str]:
    """The command of a sample runs after the state was read for the previous sample, and before it is read again."""
    for name in earlier.configs.keys() & later.configs.keys():
        before, after = earlier.configs[name], later.configs[name]
        row = re.search(rf"^{name} +g(\d+) .*? ([\d,]+)  [a-z]", later.text, re.MULTILINE)
        if row is None:
            if before.champions:
                yield f"`status` shows no champion of {name}"
            continue
        if not before.champion_generation <= int(row[1]) <= after.champion_generation:
            yield f"the champion of {name} is g{after.champion_generation}, but `status` says: {row[0]}"
        if not before.games <= int(row[2].replace(",", "")) <= after.games:
            yield f"{name} has {after.games} games, but `status` says: {row[0]}"


def _find_false_statements(record: Record, sample: Sample, program_times_s: dict[str, list[float]]) -> Iterator[str]:
    summary = _SUMMARY.search(sample.text)
    if sample.error or summary is None:
        yield f"`status` gave no answer: {sample.error or sample.text}"
        return
    health = summary[1]
    alive_nodes, all_nodes, heard_voters, all_voters = map(int, summary.groups()[1:])
    outages = [row for row in record.outages if row.start_s <= sample.end_s < row.end_s + DETECTION_S]
    if not outages:
        counts = (alive_nodes, all_nodes, heard_voters, all_voters)
        if health != "healthy" or counts != (NODE_COUNT, NODE_COUNT, VOTER_COUNT, VOTER_COUNT):
            yield f"all machines work, but `status` says: {summary[0]}"
    justified_alerts = LEARNING_ALERTS | OUTAGE_ALERTS if outages else LEARNING_ALERTS
    if any(outage.machine == sample.responder for outage in outages):
        justified_alerts |= {"node_degraded"}  # A restarted node responds before its agent has joined.
    for kind, sentence in sample.alerts:
        if kind not in justified_alerts:
            yield f"no fault explains the alert {kind}: {sentence}"
    for outage in outages:
        detected_s = outage.start_s + (VOTER_DETECTION_S if outage.is_voter else DETECTION_S)
        if not detected_s <= sample.start_s <= sample.end_s < outage.lost_until_s:
            continue
        expected_voters = VOTER_COUNT - outage.is_voter
        if health != "degraded" or (alive_nodes, heard_voters) != (NODE_COUNT - 1, expected_voters):
            yield f"{outage.machine} is lost, but `status` says: {summary[0]}"
        if sample.leader in ("", outage.machine):
            yield f"{outage.machine} is lost, and the leader is {sample.leader or 'unknown'}"
        if not any(outage.machine in sentence for _, sentence in sample.alerts):
            yield f"{outage.machine} is lost, but no alert names it"
    for name in CONFIGS:
        state = sample.configs[name].state if name in sample.configs else "missing"
        has_run = any(sample.start_s - DETECTION_S <= at_s <= sample.end_s + 5 for at_s in program_times_s[name])
        if state not in ("running", "waiting") or (state == "running" and not has_run):
            yield f"{name} is shown as {state}, and has run {'a' if has_run else 'no'} program in the last minute"


class Growth(NamedTuple):
    """The growth of a resource in the second half of the life of a node process."""

    machine: str
    resource: str
    first_value: float
    last_value: float
    gain_per_hour: float

    def __str__(self) -> str:
        values = f"{self.first_value:,.0f} to {self.last_value:,.0f}, typically {self.gain_per_hour:+,.0f} per hour"
        return f"{self.resource} of {self.machine}: {values}"


def list_growths(record: Record) -> Iterator[Growth]:
    lives: dict[tuple[str, int], list[tuple[float, Usage]]] = defaultdict(list)
    for sample in record.samples:
        for usage in sample.usages:
            lives[usage.machine, usage.pid].append((sample.start_s, usage))
    for (machine, _), life in lives.items():
        if life[-1][0] - life[0][0] < MIN_NODE_AGE_S:
            continue
        intervals = groupby(life[len(life) // 2 :], key=lambda entry: entry[0] // GROWTH_INTERVAL_S)
        usages_by_interval = [[usage for _, usage in entries] for _, entries in intervals]
        for resource in MAX_GROWTH:
            levels = [median(getattr(usage, resource) for usage in usages) for usages in usages_by_interval]
            gain = median(later - earlier for earlier, later in pairwise(levels))
            yield Growth(machine, resource, levels[0], levels[-1], gain * 3600 / GROWTH_INTERVAL_S)


def check_resources(record: Record) -> Iterator[str]:
    growths = list(list_growths(record))
    if not growths and record.samples[-1].end_s - record.fleet_ready_s > 2 * MIN_NODE_AGE_S:
        yield "no node process has lived long enough to judge its resources; use another seed"
    for growth in growths:
        max_gain_per_hour, variation = MAX_GROWTH[growth.resource]
        if growth.gain_per_hour > max_gain_per_hour and growth.last_value - growth.first_value > variation:
            yield f"a resource keeps growing: {growth}"


def find_violations(record: Record) -> list[str]:
    checks = (check_progress, check_champions_and_states, check_status, check_resources)
    return [violation for check in checks for violation in check(record)]

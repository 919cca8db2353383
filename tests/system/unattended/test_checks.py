"""The checks of an unattended run accept a sound record, and find each planted fault."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tests.system.unattended import checks
from tests.system.unattended.record import (
    CONFIGS,
    SLEEPER,
    STARTER,
    Activity,
    ConfigSample,
    Outage,
    Program,
    Record,
    Sample,
    Usage,
)

END_S, LOSS_S, RETURN_S = 2400, 600, 800
HEALTHY = "healthy: 6 of 6 nodes, 3 of 3 voters"
DEGRADED = "degraded: 5 of 6 nodes, 2 of 3 voters"


def format_status(summary: str, games: int, champion: str = "g1") -> str:
    rows = (f"{config}  {champion}  1,413  +1,114  {games:,}  training" for config in CONFIGS)
    return "\n".join([f"Cluster    {summary}", *rows])


def build_sample(at_s: int) -> Sample:
    generation = at_s // 100
    config = ConfigSample("running", generation, ("g0", "g1"), True, 1, at_s, generation, generation)
    usage = Usage("voter-1", pid=7, memory_bytes=100 << 20, open_files=30, threads=9, processes=6)
    configs = dict.fromkeys(CONFIGS, config)
    sample = Sample(at_s, at_s + 1, format_status(HEALTHY, at_s), leader="voter-1", configs=configs, usages=(usage,))
    if LOSS_S <= at_s < RETURN_S:
        return replace(sample, text=format_status(DEGRADED, at_s), alerts=(("voter_silent", "voter-2 is unreachable"),))
    return sample


def build_sound_record() -> Record:
    """The lost voter was training the sleeping project, whose trainer restarts after 50 seconds."""
    activities = []
    for at_s in range(0, END_S, 10):
        programs = {Program("worker-4", config, "selfplay") for config in CONFIGS}
        if not LOSS_S <= at_s < LOSS_S + 50:
            programs.add(Program("voter-2" if at_s < LOSS_S else "voter-1", SLEEPER, "training"))
        activities.append(Activity(at_s, frozenset(programs)))
    outage = Outage("kill", "voter-2", is_voter=True, start_s=LOSS_S, lost_until_s=RETURN_S, end_s=RETURN_S)
    return Record(0, ("g0",), [outage], activities, [build_sample(at_s) for at_s in range(0, END_S, 20)])


def change_samples(record: Record, start_s: int, end_s: int, change: Callable[[Sample], Sample]) -> None:
    record.samples = [change(sample) if start_s <= sample.start_s < end_s else sample for sample in record.samples]


def change_sleeper(record: Record, start_s: int, end_s: int, **values: object) -> None:
    def change_sample(sample: Sample) -> Sample:
        return replace(sample, configs={**sample.configs, SLEEPER: replace(sample.configs[SLEEPER], **values)})

    change_samples(record, start_s, end_s, change_sample)


def remove_programs(record: Record, start_s: int, end_s: int, is_removed: Callable[[Program], bool]) -> None:
    for index, activity in enumerate(record.activities):
        if start_s <= activity.at_s < end_s:
            programs = frozenset(program for program in activity.programs if not is_removed(program))
            record.activities[index] = replace(activity, programs=programs)


def test_a_sound_record_passes() -> None:
    assert checks.find_violations(build_sound_record()) == []


@pytest.mark.parametrize(("start_s", "end_s"), [(1000, 1130), (END_S - 130, END_S), (0, END_S)])
def test_a_config_without_programs_stands_still_although_it_is_shown_as_running(start_s: int, end_s: int) -> None:
    record = build_sound_record()
    remove_programs(record, start_s, end_s, lambda program: program.config == STARTER)
    assert len(list(checks.check_progress(record))) == 1
    assert list(checks.check_status(record))


def test_self_play_does_not_hide_the_wait_for_an_interrupted_trainer() -> None:
    record = build_sound_record()
    remove_programs(record, LOSS_S, LOSS_S + 130, lambda program: program.stage == "training")
    change_sleeper(record, LOSS_S, LOSS_S + 130, generations=5)
    assert len(list(checks.check_progress(record))) == 1


def test_programs_without_new_models_are_no_progress() -> None:
    record = build_sound_record()
    change_sleeper(record, 1000, END_S, generations=10)
    assert len(list(checks.check_progress(record))) == 1


def test_programs_without_results_stand_still() -> None:
    record = build_sound_record()
    change_sleeper(record, 1000, 1130, generations=10, games=1000)
    assert len(list(checks.check_progress(record))) == 1


def test_a_project_with_state_must_store_a_state() -> None:
    record = build_sound_record()
    change_sleeper(record, 0, END_S, state_generation=0, state_trainings=0)
    assert len(list(checks.check_champions_and_states(record))) == 1


@pytest.mark.parametrize(("games", "champion"), [(900, "g1"), (1100, "g1"), (1000, "g0"), (1000, "g2"), (1000, "-")])
def test_a_false_champion_or_number_of_games_is_found(games: int, champion: str) -> None:
    record = build_sound_record()
    change_samples(record, 1000, 1001, lambda sample: replace(sample, text=format_status(HEALTHY, games, champion)))
    assert len(list(checks.check_status(record))) == len(CONFIGS)


@pytest.mark.parametrize(
    "values",
    [
        {"champions": ("g0",)},
        {"has_champion_file": False},
        {"state_trainings": None},
        {"state_trainings": 11},
        {"state_generation": 8, "state_trainings": 8},
    ],
)
def test_a_lost_champion_or_state_is_found(values: dict[str, object]) -> None:
    record = build_sound_record()
    change_sleeper(record, 1000, 1001, **values)
    assert len(list(checks.check_champions_and_states(record))) == 1


def test_the_champions_of_the_previous_release_must_survive() -> None:
    record = build_sound_record()
    record.first_champions = ("another",)
    assert len(list(checks.check_champions_and_states(record))) == 1


@pytest.mark.parametrize(
    ("at_s", "values"),
    [
        (700, {"text": format_status(HEALTHY, 700)}),
        (700, {"leader": "voter-2"}),
        (700, {"alerts": ()}),
        (700, {"alerts": (("voter_silent", "voter-2 is unreachable"), ("stalled", ""))}),
        (700, {"error": "no node responds"}),
        (RETURN_S, {"responder": "voter-1", "alerts": (("node_degraded", ""),)}),
        (1000, {"responder": "voter-2", "alerts": (("node_degraded", ""),)}),
        (1000, {"text": format_status(DEGRADED, 1000)}),
        (1000, {"alerts": (("stalled", ""),)}),
        (END_S - 20, {"alerts": (("not_learning", ""),)}),
    ],
)
def test_one_false_status_is_found(at_s: int, values: dict[str, object]) -> None:
    record = build_sound_record()
    change_samples(record, at_s, at_s + 1, lambda sample: replace(sample, **values))
    assert len(list(checks.check_status(record))) == 1


def test_a_node_that_has_just_returned_may_report_that_it_is_degraded() -> None:
    record = build_sound_record()
    values = {"responder": "voter-2", "alerts": (("node_degraded", ""),)}
    change_samples(record, RETURN_S, RETURN_S + 1, lambda sample: replace(sample, **values))
    assert not list(checks.check_status(record))


@pytest.mark.parametrize("resource", checks.MAX_GROWTH)
@pytest.mark.parametrize(("growth_end_s", "violation_count"), [(END_S // 2, 0), (END_S, 1)])
def test_a_resource_may_grow_only_at_first(resource: str, growth_end_s: int, violation_count: int) -> None:
    def add_growth(sample: Sample) -> Sample:
        (usage,) = sample.usages
        value = getattr(usage, resource) * (1 + min(sample.start_s, growth_end_s) / 500)
        return replace(sample, usages=(replace(usage, **{resource: value}),))

    record = build_sound_record()
    change_samples(record, 0, END_S, add_growth)
    assert len(list(checks.check_resources(record))) == violation_count


def test_a_single_step_is_no_growth() -> None:
    def add_snapshot(sample: Sample) -> Sample:
        return replace(sample, usages=(replace(sample.usages[0], memory_bytes=120 << 20),))

    record = build_sound_record()
    change_samples(record, END_S * 3 // 4, END_S, add_snapshot)
    assert not list(checks.check_resources(record))

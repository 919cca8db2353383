"""Tests of the scheduling policies on a simulated fleet, in virtual time."""

from __future__ import annotations

from statistics import median

import pytest

from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function
from statemachine.evaluation.reviews import get_review
from tests.simulation.scheduling.simulation import STEP_S, Simulation, read

pytestmark = pytest.mark.system

LONG = pytest.mark.long("simulate-scheduling")


@pytest.fixture(params=[3 * STEP_S, STEP_S])
def step_s(request: pytest.FixtureRequest) -> int:
    """Return the seconds between two controller passes, which take most of the CPU time."""
    return request.param


def after(hours: float, seed: int = 1) -> Simulation:
    simulation = Simulation(read(), seed)
    simulation.run_until_hour(hours)
    return simulation


def on_strong_gpus(simulation: Simulation, board: str) -> float:
    """Return the fraction of a board's selfplay that ran on the strongest third of the GPUs."""
    powers = sorted(card.power for card in simulation.cards.values())
    jobs = [job for job in simulation.state.jobs.values() if job.config.startswith(f"{board}_")]
    gpus = [uuid for job in jobs if job.work_type == "selfplay" for uuid in job.gpus]
    return sum(simulation.cards[uuid].power >= powers[-len(powers) // 3] for uuid in gpus) / len(gpus)


def placed_jobs(simulation: Simulation) -> int:
    """Return the number of live jobs, after replacing those that ended in the last step."""
    simulation.run_controllers()
    return len(simulation.list_live_jobs())


def consumer_cards(step_s: int, seed: int = 1, **jobs: object) -> Simulation:
    """Simulate twelve GPUs of two kinds with the given job behaviour."""
    description = read()
    description["machines"] = [m for m in description["machines"] if m["name"] in ("5090", "4090")]
    description["jobs"] |= jobs
    return Simulation(description, seed, step_s=step_s)


@LONG
def test_same_seed_reproduces_the_simulation() -> None:
    assert after(0.1).report() == after(0.1).report()


@LONG
def test_every_gpu_works_all_configs_get_games_and_trainings_have_the_strongest_gpus() -> None:
    fleet = after(2)
    assert fleet.busy() > 0.95, fleet.report()
    assert fleet.starting() < 0.05, fleet.report()
    assert all(card.busy_s > 0.9 * fleet.elapsed_s for card in fleet.cards.values()), fleet.report()
    assert max(config.longest_without_s for config in fleet.configs.values()) <= 1_800, fleet.report()
    trained_on = {card.name for card in fleet.cards.values() if card.work["training"]}
    assert trained_on <= {"NVIDIA GH200 480GB", "NVIDIA H100 80GB HBM3"}, fleet.report()
    assert trained_on, fleet.report()
    assert on_strong_gpus(fleet, "hexagonal") > 0.5 > on_strong_gpus(fleet, "hex8"), fleet.report()


@LONG
def test_gating_matches_on_healthy_nodes_exclude_no_node() -> None:
    fleet = Simulation(read(), step_s=3 * STEP_S)
    for key in fleet.configs.keys() - {"hex8_2p", "hex8_4p"}:
        fleet.change(f"config/{key}", {"enabled": False})
    fleet.run_until_hour(2.5)
    assert len(fleet.verdicts_s()) >= 4, fleet.report()
    assert not any(get_review(match).excluded for match in fleet.state.gauntlets.values())


@LONG
def test_selfplay_backlog_scales_with_fleet_size() -> None:
    description = read()
    for machines in description["machines"]:
        machines["count"] = 3 * machines.get("count", 1)
    fleet = Simulation(description)
    fleet.run_until_hour(0.4)
    assert len(fleet.cards) == 3 * 34
    assert fleet.busy() > 0.9, fleet.report()


@LONG
def test_the_weight_of_a_config_is_its_share_of_the_machines_soon_after_it_was_changed(step_s: int) -> None:
    fleet = consumer_cards(step_s)
    fleet.run_until_hour(0.5)
    before = {key: config.work_s for key, config in fleet.configs.items()}
    fleet.change("config/square19_2p", {"weight": 50})
    fleet.run_until_hour(2.5)
    did = {key: config.work_s - before[key] for key, config in fleet.configs.items()}
    weights = sum(config.weight for config in fleet.state.configs().values())
    assert did["square19_2p"] / sum(did.values()) == pytest.approx(50 / weights, abs=0.08), fleet.report()
    assert min(did.values()) > 0.015 * sum(did.values()), fleet.report()


@LONG
def test_jobs_share_a_gpu_only_when_throughput_improves() -> None:
    # A single run can end during a trial of more jobs, or just after a noisy measurement.
    gaining_runs = [consumer_cards(STEP_S, seed, together=[1.0, 1.7, 1.8]) for seed in (1, 2, 3)]
    gaining, losing = gaining_runs[0], consumer_cards(STEP_S, together=[1.0, 0.7, 0.5])
    for fleet in (*gaining_runs, losing):
        fleet.run_until_hour(2)
    cards = set(gaining.classes())
    job_limits = [build_max_jobs_per_gpu_function(fleet.state)(card) for fleet in gaining_runs for card in cards]
    assert 2 <= min(job_limits) <= median(job_limits) <= 3, job_limits
    most = build_max_jobs_per_gpu_function(losing.state)
    assert {most(card) for card in cards} == {1}, losing.report()
    worked = [sum(config.work_s for config in fleet.configs.values()) for fleet in (gaining, losing)]
    assert worked[0] > 1.4 * worked[1]


@LONG
def test_a_config_whose_jobs_always_fail_takes_little_from_the_others(step_s: int) -> None:
    fleet = consumer_cards(step_s, fail=["hex8_2p"])
    fleet.run_until_hour(1.5)
    others = [config for key, config in fleet.configs.items() if key != "hex8_2p"]
    assert fleet.busy() > 0.85, fleet.report()
    assert max(config.longest_without_s for config in others) <= 3_600, fleet.report()


@LONG
def test_machines_without_a_gpu_are_filled_too(step_s: int) -> None:
    description = read()
    nodes = {"name": "cpu", "count": 4, "gpus": 0, "gpu": "", "vram_gib": 0, "ram_gib": 64, "cores": 8}
    on_cpu = {"stage": {"needs": {"cpu_slots": 1, "gpus": 0, "vram_bytes": 0, "ram_bytes": 0}}}
    changes = {"initial": on_cpu["stage"], "selfplay": on_cpu, "training": on_cpu, "gate": on_cpu}
    description["machines"] = [nodes]
    description["settings"] = {f"config/hex8_{players}p": changes for players in (2, 3, 4)}
    fleet = Simulation(description, step_s=step_s)
    fleet.run_until_hour(4)
    assert placed_jobs(fleet) == 32, fleet.report()
    assert all(fleet.state.totals[key].games for key in ("hex8_2p", "hex8_3p", "hex8_4p")), fleet.report()


def test_a_description_with_a_setting_that_is_refused_says_which() -> None:
    description = read() | {"settings": {"config/hex8_2p": {"weight": -1}}}
    with pytest.raises(ValueError, match="config/hex8_2p"):
        Simulation(description)


@LONG
def test_no_gpu_idles_because_of_branches_and_other_games_do_not_pay_for_them(step_s: int) -> None:
    fleet = Simulation(read(), step_s=step_s)
    fleet.run_until_hour(0.3)
    fleet.branch("hex8_2p", ["slow", "wide", "deep"], hours=4)
    before = {uuid: card.busy_s for uuid, card in fleet.cards.items()}
    done = {key: config.work_s for key, config in fleet.configs.items()}
    begin_s = fleet.elapsed_s
    fleet.run_until_hour(1)
    assert all(card.busy_s - before[uuid] > 0.9 * (fleet.elapsed_s - begin_s) for uuid, card in fleet.cards.items())
    work = {key: config.work_s - done[key] for key, config in fleet.configs.items()}
    family = sum(spent for key, spent in work.items() if key.startswith("hex8_2p"))
    assert 0.4 * work["hex8_3p"] < family < 2.5 * work["hex8_3p"], fleet.report()
    assert all(work[f"hex8_2p.{name}"] > 0 for name in ("slow", "wide", "deep")), fleet.report()


@LONG
@pytest.mark.parametrize(
    ("together", "expected"), [([1.0, 2.0, 3.0, 3.9, 3.9, 3.9], {4, 5}), ([1.0, 0.7, 0.5], {1})], ids=["gain", "loss"]
)
def test_a_single_config_shares_a_gpu_as_far_as_that_pays_off(
    together: list[float], expected: set[int], step_s: int
) -> None:
    description = read()
    description["machines"] = [m | {"count": 1, "gpus": 2} for m in description["machines"] if m["name"] == "5090"]
    description["jobs"]["together"] = together
    job_limits, jobs_per_gpu = [], []
    # A single run can end during a trial of more jobs, or just after a noisy measurement.
    for seed in range(1, 10):
        fleet = Simulation(description, seed, step_s=step_s)
        for key in fleet.configs.keys() - {"square19_2p"}:
            fleet.change(f"config/{key}", {"enabled": False})
        fleet.change("config/square19_2p", {"training": {"games_between": 100_000}, "selfplay": {"ahead_games": 0}})
        fleet.run_until_hour(3)
        (card,) = fleet.classes()
        job_limits.append(build_max_jobs_per_gpu_function(fleet.state)(card))
        jobs_per_gpu.append(placed_jobs(fleet) / len(fleet.cards))
    assert median(job_limits) in expected, job_limits
    assert median(jobs_per_gpu) >= min(expected), jobs_per_gpu

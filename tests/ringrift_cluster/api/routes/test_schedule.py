"""Tests of `GET /schedule`, which reports the next configs to play and the nodes that will play them."""

from __future__ import annotations

import httpx
import msgspec
import pytest

from ringrift_cluster.cli.commands.schedule import _format_schedule
from ringrift_cluster.operations.cluster.schedule import get_schedule
from ringrift_cluster.protocol.base import View
from ringrift_cluster.scheduler.curriculum import estimate_learning_progress
from statemachine.commands.jobs import ReportJob
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.fleet import Fleet
from tests.support.state_machine import CONFIG as SQUARE
from tests.support.state_machine import (
    add_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    fail_job,
    given,
)


async def test_nodes_are_listed_in_placement_order(client: httpx.AsyncClient) -> None:
    answer = (await client.get("/schedule/nodes", params={"work_type": "export"})).json()
    assert [row["node"] for row in answer["nodes"]] == ["gpu-1"]
    assert (await client.get("/gpu/rankings")).json()["detail"].count("GET /schedule/nodes") == 1


async def test_each_config_is_listed_with_its_share_and_factors(client: httpx.AsyncClient) -> None:
    answer = (await client.get("/schedule")).json()
    (row,) = (one for one in answer["configs"] if one["config"] == CONFIG)
    assert row["wanted"] == 1
    assert row["weight"] == 10
    assert row["elo_per_gpu_hour"] is None, "nothing was learnt yet"
    assert {node["node"] for node in answer["nodes"]} >= {"gpu-1"}


@pytest.mark.system
def test_after_some_hours_speeds_progress_and_diversity_are_known() -> None:
    fleet = Fleet(peers=2, slots=2)
    for _ in range(150):
        fleet.run_policies()
        jobs = fleet.list_live_jobs()
        fleet.apply(*(ReportJob(job.job, job.fence, "running") for job in jobs))
        for _ in range(10):
            fleet.send_heartbeats(step_ms=2_000)
        fleet.apply(*(fleet.result(job) for job in jobs))
    found = get_schedule(fleet.state, View())
    assert sum(row.wanted for row in found.configs) == pytest.approx(1, abs=0.001)
    assert sum(row.had for row in found.configs) == pytest.approx(1, abs=0.001)
    assert all(row.elo_per_gpu_hour and row.elo_per_gpu_hour > 0 and row.error for row in found.configs)
    assert {row.device for row in found.speeds} == {"cpu"}
    assert {row.target_jobs for row in found.nodes} == {2}
    assert set(found.lately.boards) == {"connect4", "hex8", "square8"}
    assert found.lately.engines == {"gumbel-mcts": 1.0}
    assert estimate_learning_progress(fleet.state, "connect4_2p").gpu_hours < 3
    assert any("gumbel-mcts" in str(line) for line in _format_schedule(found, {}))


def test_engines_are_told_by_their_one_name_and_only_for_games_that_were_played() -> None:
    cluster = given(define_template())
    for work, engine, games in (("a", "heuristic-only", 30), ("b", "gumbel_mcts", 10)):
        cluster.apply_steps(add_work(work, params={"engine": engine}), claim_work(work), complete_job(work, games))
    cluster.apply_steps(add_work("c", max_attempts=1, params={"engine": "mcts"}), claim_work("c"), fail_job("c"))
    cluster.apply_steps(add_work("d", params={"engine": "brs"}), claim_work("d"))
    lately = get_schedule(cluster.state, View()).lately
    assert (lately.jobs, lately.engines) == (2, {"heuristic": 0.75, "gumbel-mcts": 0.25})


def test_a_config_that_is_held_back_says_why_and_an_empty_cluster_what_to_do() -> None:
    cluster = given()
    assert any(
        "`ringrift-node train" in str(line) for line in _format_schedule(get_schedule(cluster.state, View()), {})
    )
    cluster.apply_steps(define_template(), define_game_config())
    off = msgspec.structs.replace(cluster.state.configs()[SQUARE], enabled=False)
    cluster.apply_steps(change_setting(f"config/{SQUARE}", off))
    said = [str(line) for line in _format_schedule(get_schedule(cluster.state, View()), {})]
    assert f"ringrift-node resume {SQUARE}" in said[0]
    cluster.apply_steps(define_game_config())
    cluster.advance_time(60_000)
    for n in range(3):
        work = f"selfplay-{SQUARE}-{n}"
        cluster.apply_steps(add_work(work, max_attempts=1), claim_work(work), fail_job(work, error="no such flag"))
    (told,) = (
        line for line in _format_schedule(get_schedule(cluster.state, View()), {}) if "no such flag" in str(line)
    )
    assert SQUARE in str(told)
    assert "3" in str(told)

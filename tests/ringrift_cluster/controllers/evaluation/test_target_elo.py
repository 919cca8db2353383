"""The leader fits the ratings for `target_elo` away from the consensus thread, and records them."""

from __future__ import annotations

import asyncio
import threading

import httpx
from msgspec.structs import replace

from ringrift_cluster.controllers import manager
from ringrift_cluster.controllers.evaluation.target_elo import collect_rating_inputs
from ringrift_cluster.controllers.manager import ControllerManager
from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.evaluation import elo
from statemachine.types import Evidence
from tests.bench.aged_state import aged_state
from tests.support.extensions import ALL_POLICIES, collect_all_alerts
from tests.support.memory_replica import MemoryReplica
from tests.support.ratings import fit_config, record_target_ratings
from tests.support.state_machine import (
    CONFIG,
    build_pair_result,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    participant,
    train_candidate,
)


def with_target(target=600):
    cluster = given(define_template(), define_game_config(), *train_candidate("m"))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(cluster.state.configs()[CONFIG], target_elo=target)))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial")))
    return cluster


def against_random(name, wins):
    return RecordMatch(name, CONFIG, build_pair_result(participant("m"), "random", wins=wins, losses=100 - wins))


def test_the_recorded_rating_is_the_published_one_and_stops_and_restarts_selfplay():
    cluster = with_target()
    assert record_target_ratings(cluster.state) == []
    for name, wins, plays in (("strong", 90, False), ("weak", 10, True)):
        cluster.apply_steps(against_random(name, wins))
        cluster.apply_steps(*record_target_ratings(cluster.state))
        published = fit_config(cluster.state, CONFIG).by_model[digest_of("m")]
        assert elo.get_recorded_champion_rating(cluster.state, CONFIG) == round(published.elo)
        assert bool(queue_selfplay(cluster.state)) is plays
        assert record_target_ratings(cluster.state) == []


def test_nothing_is_fitted_without_a_target():
    assert collect_rating_inputs(with_target(target=0).state) == []


def test_no_controller_or_alert_fits_all_ratings_on_the_consensus_thread(monkeypatch):
    state, sizes, fit = aged_state(models=200, files=10).state, [0], elo.fit_strengths
    monkeypatch.setattr(
        elo, "fit_strengths", lambda pairs, *arguments: sizes.append(len(pairs)) or fit(pairs, *arguments)
    )
    for controller in (
        *(controller for controller, _ in ALL_POLICIES.values()),
        collect_rating_inputs,
        collect_all_alerts,
    ):
        controller(state)
    assert max(sizes) <= 1


async def test_the_leader_fits_in_a_worker_thread_and_only_when_results_change(monkeypatch):
    threads, fit = [], elo.fit_strengths
    monkeypatch.setattr(
        elo, "fit_strengths", lambda *arguments: threads.append(threading.current_thread()) or fit(*arguments)
    )
    monkeypatch.setattr(manager, "LEADER_POLL_INTERVAL_S", 0)
    replica = MemoryReplica()
    replica.machine = with_target().machine
    replica.commit_commands(against_random("strong", 90))
    async with httpx.AsyncClient() as http:
        controllers = ControllerManager(replica, http=http, policies={}, monotonic_s=lambda: 0.0)
        task = asyncio.create_task(controllers.run())
        while controllers.reports["target_elo"].rounds < 6:
            await asyncio.sleep(0)
        task.cancel()
    assert elo.describe_if_target_elo_reached(replica.machine.state, CONFIG)
    assert 1 <= len(threads) <= 2
    assert threading.main_thread() not in threads

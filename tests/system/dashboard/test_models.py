"""Tests of the model view: provenance, match results, and the actions that a user can take on a model."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.types import Input, Output
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import build_pair_result
from tests.system.dashboard.page import DIALOG, Page


@pytest.fixture
def url(services: Services, replica: MemoryReplica, browser: webdriver.Chrome) -> Iterator[str]:
    train_model(replica, "a3" * 32, DIGEST, "0.001")
    train_model(replica, "a4" * 32, "a3" * 32, "0.0005")
    result = build_pair_result(f"{CHAMPION}@policy-only", f"{DIGEST}@policy-only", wins=9, losses=21)
    replica.commit_commands(RecordMatch("m-9", CONFIG, result))
    with serve_app(create_app(services)) as url:
        yield url
        browser.get("about:blank")


def train_model(replica: MemoryReplica, digest: str, parent: str, rate: str) -> None:
    """Train a model on games that the champion played, for 15 s on gpu-1."""
    work, games = f"learn-{digest[:2]}", digest[::-1]
    replica.commit_commands(
        RegisterArtifact(games, 9, "games", CONFIG, "gpu-1", counts={"games": 1_500}),
        AddWork(
            work=work,
            work_type="training",
            config=CONFIG,
            template="selfplay",
            params={"learning_rate": rate},
            inputs=(Input("games", games), Input("init", parent)),
        ),
        PlaceWork(work, "gpu-1", replica.live_state().peers["gpu-1"].incarnation),
    )
    job = replica.live_state().jobs[f"{work}.1"]
    replica.commit_commands(ReportJob(job.job, job.fence, "running"))
    replica.advance_time(15_000)
    output = Output(path="model.pt", digest=digest, size_bytes=4_100_000, kind="model")
    replica.commit_commands(CompleteJob(job.job, job.fence, outputs=(output,)))


def event_details(replica: MemoryReplica, kind: str) -> list[str]:
    """Return the details of all events of detail type, as strings."""
    return [str(event.detail) for event in replica.live_state().events.values() if event.kind == kind]


def test_model_view_shows_provenance_and_match_results(page: Page, url: str) -> None:
    page.open(f"{url}/#model/{CONFIG}/g2")
    assert "± " in page.wait_for("#summary")
    row = page.text("#matches")
    assert "42–0–18" in row
    assert len(page.numbers("#matches tbody td:nth-child(3)")) == 3, "the Elo difference and its interval"
    assert page.console_messages() == []
    page.follow_link(f"#model/{CHAMPION}", "#matches")
    page.wait_for_text("g1", "#model h1")
    assert "18–0–42" in page.text("#matches")
    page.open(f"{url}/?3#model/{CONFIG}/g4")
    page.wait_for_text("g4", "#model h1")
    assert "±" not in page.text("#summary")
    provenance = page.text("#origin")
    assert page.texts("#origin .line-of-models li") == ["g2", "g3", "g4"]
    for pattern in (r"learning_rate.*0\.0005.*0\.001", "1,500", "^gpu-1", "^15 s$", r"3\.9 MiB.*gpu-1"):
        assert re.search(pattern, provenance, re.MULTILINE), pattern
    page.open(f"{url}/?again#model/{CONFIG}/g77")
    page.wait_for_text("g77", "main .bad")


def test_keep_and_promote_record_their_reasons(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#model/{DIGEST}")
    page.follow_link("#keep/")
    page.submit("published")
    assert replica.machine.state.models[DIGEST].kept
    assert "published" in event_details(replica, "ModelKept")[0]
    page.press("ESCAPE")
    page.follow_link("#promote/")
    page.submit("arena-winner")
    assert replica.machine.state.index.champions[CONFIG] == DIGEST
    page.press("ESCAPE")
    page.wait_for_text("arena-winner", "#model")
    assert not page.count('main a[href^="#promote/"]')


def test_a_model_is_tested_against_the_champion(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#model/{DIGEST}")
    page.follow_link("#test/")
    page.type(f"{DIALOG} [name=description]", "is search worth it?")
    page.press("ENTER")
    page.wait_for_text("is search worth it?", "#abtest")
    (plan,) = replica.machine.state.plans.values()
    assert plan.spec.players == (f"{DIGEST}@policy-only", f"{CHAMPION}@policy-only")
    page.follow_link(f"#model/{DIGEST}")
    assert {"g2", "g1"} <= set(page.wait_for('#trials a[href^="#abtest/"]').split())

"""The page of a model: where it comes from, whom it met, and what people do with it, each time with a reason."""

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
from tests.dashboard.page import DIALOG, Page
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST
from tests.support.cluster import eventually
from tests.support.memory_replica import MemoryReplica
from tests.support.served import served
from tests.support.state_machine import pairs

pytestmark = pytest.mark.usefixtures("newest")


@pytest.fixture
def url(services: Services, replica: MemoryReplica, browser: webdriver.Chrome) -> Iterator[str]:
    learn(replica, "a3" * 32, DIGEST, "0.001")
    learn(replica, "a4" * 32, "a3" * 32, "0.0005")
    met = pairs(f"{CHAMPION}@policy-only", f"{DIGEST}@policy-only", wins=9, losses=21)
    replica.run(RecordMatch("m-9", CONFIG, met))
    with served(create_app(services)) as url:
        yield url
        browser.get("about:blank")


def learn(replica: MemoryReplica, digest: str, parent: str, rate: str) -> None:
    """Train a model on games that the champion played, for 15 s on gpu-1."""
    work, games = f"learn-{digest[:2]}", digest[::-1]
    replica.run(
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
    replica.run(ReportJob(job.job, job.fence, "running"))
    replica.tick(15_000)
    made = Output(path="model.pt", digest=digest, size_bytes=4_100_000, kind="model")
    replica.run(CompleteJob(job.job, job.fence, outputs=(made,)))


def reasons(replica: MemoryReplica, kind: str) -> list[str]:
    """What the events of a kind say."""
    return [str(one.detail) for one in replica.live_state().events.values() if one.kind == kind]


def test_a_model_tells_where_it_comes_from_and_how_it_played(page: Page, url: str) -> None:
    page.open(f"{url}/#model/{CONFIG}/g2")
    assert "± " in page.wait("g2", "#model h1")
    row = page.text("#matches")
    assert "42–0–18" in row
    assert len(page.numbers("#matches tbody td:last-child")) == 3, "the Elo difference and its interval"
    assert page.console_messages() == []
    page.follow(f"#model/{CHAMPION}", "#matches")
    page.wait("g1", "#model h1")
    assert "18–0–42" in page.text("#matches")
    page.open(f"{url}/?3#model/{CONFIG}/g4")
    assert "±" not in page.wait("g4", "#model h1")
    shown = page.text("#origin")
    assert page.texts("#origin .line-of-models li") == ["g2", "g3", "g4"]
    for pattern in (r"learning_rate.*0\.0005.*0\.001", "1,500", "^gpu-1", "^15 s$", r"3\.9 MiB.*gpu-1"):
        assert re.search(pattern, shown, re.MULTILINE), pattern
    page.open(f"{url}/?again#model/{CONFIG}/g77")
    page.wait("g77", "main .bad")


def test_a_model_is_kept_and_made_the_champion_and_the_reasons_are_kept(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#model/{DIGEST}")
    page.follow("#keep/")
    page.submit("published")
    assert replica.machine.state.models[DIGEST].kept
    assert "published" in reasons(replica, "ModelKept")[0]
    page.press("ESCAPE")
    page.follow("#promote/")
    page.submit("arena-winner")
    assert replica.machine.state.index.champions[CONFIG] == DIGEST
    page.press("ESCAPE")
    page.wait("arena-winner", "#model")
    assert not page.count('a[href^="#promote/"]')


def test_tests_are_started_with_a_reason_and_tell_their_state_in_words(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#model/{DIGEST}")
    page.follow("#test/")
    page.submit("is search worth it?", "form:has([name=opponent])")
    page.wait("is search worth it?", DIALOG)
    assert page.numbers(f"{DIALOG} .lead") == [250], "the planned games"
    (plan,) = replica.machine.state.plans.values()
    assert plan.spec.note == "is search worth it?"
    page.press("ESCAPE")
    assert {"g2", "g1"} <= set(page.wait_for('#trials a[href^="#abtest/"]').split())
    page.follow("#test/")
    page.submit("after the fix", "form:has([name=mode])")
    eventually(lambda: page.run("return document.querySelector('dialog[open]')") is None, "the model's page")
    eventually(lambda: any("after the fix" in one for one in reasons(replica, "OperatorActed")), "the event")


def test_a_tournament_is_started_from_the_page_of_a_game(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#config/{CONFIG}")
    page.follow("#cup/")
    page.wait_for(f"{DIALOG} [name=players]")
    page.run("document.querySelector('dialog [name=players]').value = 'g77, random'")
    page.submit("who is best?")
    page.wait("g77", f"{DIALOG} .said")
    assert not replica.machine.state.plans
    page.run("document.querySelector('dialog form').reset()")
    page.run("document.querySelector('dialog [name=players]').value = 'g2, champion, random'")
    page.submit("who is best?")
    page.wait("who is best?", f"{DIALOG} .lead")
    assert page.numbers(f"{DIALOG} .lead") == [0, 3], "finished matches and all matches"

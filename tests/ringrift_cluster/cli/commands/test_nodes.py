"""Tests of monitoring a drain: the progress output and the completion conditions."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, cast

import click
import pytest
from msgspec.structs import replace

from ringrift_cluster.api import examples
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.client import Client, Problem, Unavailable
from ringrift_cluster.fleet.drain import OVERDUE_S, STALLED_S, DrainProgress, watch_drain
from ringrift_cluster.protocol.peers import PeerView
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.peers import JoinPeer, LeavePeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import LastCopySummary
from statemachine.schema.jobs import Job
from statemachine.schema.peers import PeerStatus
from statemachine.types import PeerFacts
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import digest_of

JOB: Any = examples.build_example_response(Job, ())


class Script:
    """A fake cluster that returns scripted states in order. None represents a moment without a leader."""

    def __init__(self, looks: Iterable[tuple[str, ...] | None], draining: bool = True) -> None:
        self._looks = iter(looks)
        self._draining = draining
        self.now_s = 0.0

    def peer(self, node: str) -> PeerView:
        jobs = next(self._looks)
        if jobs is None:
            raise Unavailable(Problem("no_leader", "nobody leads", 503))
        row = replace(examples.PEER, peer=node, draining=self._draining)
        return PeerView(row, [replace(JOB, job=job) for job in jobs])

    def watched(self, deadline_s: float = 0.0) -> list[DrainProgress]:
        def sleep(span_s: float) -> None:
            self.now_s += span_s * 1000

        client: Any = self
        return list(watch_drain(cast("Client", client), "gpu-1", deadline_s, lambda: self.now_s, sleep))


def test_each_change_is_shown_until_the_node_is_empty() -> None:
    seen = Script([("a", "b"), ("a", "b"), None, ("a",), ()]).watched()
    assert [(w.ended, w.running, w.problem) for w in seen] == [((), 2, ""), (("b",), 1, ""), (("a",), 0, "")]


def test_an_empty_node_is_drained_at_once() -> None:
    assert Script([()]).watched() == [DrainProgress("gpu-1", (), 0)]


def test_a_node_that_somebody_puts_back_is_no_longer_watched() -> None:
    (last,) = Script([("a",)], draining=False).watched()
    assert (bool(last.problem), last.running) == (True, 1)


def test_jobs_that_run_long_after_the_deadline_are_a_problem() -> None:
    looks: list[tuple[str, ...]] = [("a",)] * 10
    script = Script(looks)
    last = script.watched(deadline_s=OVERDUE_S)[-1]
    assert (bool(last.problem), last.running) == (True, 1)
    assert script.now_s > 2 * OVERDUE_S


@pytest.mark.parametrize(
    ("text", "found"), [("0", 0), ("90", 90), ("90s", 90), ("10m", 600), ("1.5h", 5400), ("1d", 86400)]
)
def test_a_deadline_is_said_as_people_say_it(text: str, found: float) -> None:
    assert parse_duration_seconds(text) == found


def test_invalid_deadline_duration_is_rejected() -> None:
    with pytest.raises(click.exceptions.Exit):
        parse_duration_seconds("soon")


def test_a_drain_that_is_no_longer_watched_says_that_it_goes_on(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("ringrift_cluster.cli.commands.nodes.watch_drain", interrupted)
    said = cli("nodes", "drain", "gpu-1", "--monitor", code=130)
    assert "ringrift-node nodes undrain gpu-1" in said


def test_a_drain_that_is_watched_returns_when_the_node_is_empty_and_it_can_be_retired(
    cli: Any, voter: FakeVoter
) -> None:
    assert "gpu-1" in cli("nodes", "drain", "gpu-1", "--deadline", "10m", "--monitor")
    assert json.loads(cli("nodes", "drain", "gpu-1", "--monitor", "--json"))["running"] == 0
    refused = cli("nodes", "retire", "gpu-1", code=1)
    assert mentions(refused, "gpu-1 drain suspect")
    voter.commit_commands(LeavePeer("gpu-1", 1, "its machine was given back"))
    cli("nodes", "retire", "gpu-1", "--reason", "given back")
    assert "gpu-1" not in cli("nodes")


MODEL = digest_of("champion")


class Copying(Script):
    """A node without jobs whose number of last copies changes from one check to the next."""

    def __init__(self, counts: Iterable[int]) -> None:
        super().__init__(())
        self._counts = iter(counts)

    def peer(self, node: str) -> PeerView:
        return PeerView(replace(examples.PEER, draining=True), [], last_copies=LastCopySummary(next(self._counts)))


def test_monitoring_waits_until_the_last_copies_are_saved() -> None:
    seen = Copying([3, 2, 1, 0]).watched()
    assert [(step.last_copies.count, step.problem) for step in seen] == [(3, ""), (2, ""), (1, ""), (0, "")]


def test_monitoring_fails_when_copying_stalls() -> None:
    script = Copying([2, 2, 2])
    assert script.watched()[-1].problem
    assert script.now_s > STALLED_S


@pytest.fixture
def stopped(cli: Any, voter: FakeVoter) -> FakeVoter:
    """Return a cluster whose drained node gpu-1 has the only copy of a model and has just become unreachable."""
    voter.commit_commands(RegisterArtifact(MODEL, 1, "model", "square8_2p", "gpu-1"))
    for words in (("nodes", "drain", "gpu-1", "--monitor"), ("nodes", "retire", "gpu-1")):
        assert MODEL[:12] in cli(*words, code=1)
    cli("nodes", "retire", "gpu-1", "--force", code=1)
    peers = voter.machine.state.peers
    peers["gpu-1"] = replace(peers["gpu-1"], status=PeerStatus.SUSPECT)
    assert MODEL[:12] in cli("nodes", "retire", "gpu-1", code=1)
    return voter


def test_force_retires_a_node_with_a_last_copy(cli: Any, stopped: FakeVoter) -> None:
    cli("nodes", "retire", "gpu-1", "--force")
    assert stopped.machine.state.artifacts[MODEL].holders == ()


def test_a_dead_node_is_retired_without_force(cli: Any, stopped: FakeVoter) -> None:
    stopped.commit_commands(LeavePeer("gpu-1", 1))
    cli("nodes", "retire", "gpu-1")
    assert "gpu-1" not in stopped.machine.state.peers


def test_a_node_is_retired_once_its_files_are_copied(cli: Any, stopped: FakeVoter) -> None:
    stopped.commit_commands(
        JoinPeer("b", 1, "boot", "follower", "http://b", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)),
        AddHolder(MODEL, "b"),
    )
    cli("nodes", "retire", "gpu-1")
    assert stopped.machine.state.artifacts[MODEL].holders == ("b",)

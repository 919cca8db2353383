"""Heuristic weights in simulated time: they are searched for, tested, and used in self-play if they win."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from executors.engines import heuristic_weights
from executors.jobs.search_messages import CandidatesRequest, decode_message_chunks, encode_message_chunks
from executors.workloads.cma_es import answer
from ringrift_cluster.controllers.search_items import TEMPLATE
from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from ringrift_cluster.extensions.searches.generations import compute_score_from_win_counts
from ringrift_cluster.extensions.searches.heuristics import (
    build_candidate_evaluation,
    start_ab_tests_of_new_weights,
)
from statemachine.artifacts.heuristics import player_name_for_weights
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.searches import StartSearch
from statemachine.errors import Done
from statemachine.generated_ids import build_weights_test_id
from statemachine.schema.jobs import Job
from statemachine.types import Output
from tests.support import fleet
from tests.support.state_machine import change_setting, digest_of

KEY = "connect4_2p"
SPACE = heuristic_weights.SEARCH_SPACES["executors.workloads.evaluation"]


class Tuning(fleet.Fleet):
    """A fleet whose self-play uses a heuristic, and the strength of that heuristic depends on the weight `block`."""

    def __init__(self, *, better: bool) -> None:
        super().__init__(peers=2, slots=8, score=lambda work: 3 if better or not work.startswith("heuristic-") else 1)
        for key, config in self.state.configs().items():
            stage = replace(config.selfplay.stage, params={"engine": "heuristic"})
            changed = replace(config, enabled=key == KEY, selfplay=replace(config.selfplay, stage=stage))
            self.apply(change_setting(f"config/{key}", changed))

    def search(self, name: str) -> str:
        """Run a search for weights, and return the digest of the weights file."""
        evaluation = build_candidate_evaluation(self.state, KEY, 40)
        (done,) = self.apply(StartSearch(name, SPACE, evaluation, "score", True, generations=2))
        assert isinstance(done, Done), done
        for _ in range(200):
            self.run_round()
            if self.state.searches[name].status != "running":
                break
        assert (self.state.searches[name].status, self.state.searches[name].generation) == ("completed", 2)
        best = dict(zip((one.name for one in SPACE), self.state.searches[name].best.optimum, strict=True))
        return digest_of(heuristic_weights.encode_weights(best))

    def result(self, job: Job) -> CompleteJob:
        spec = self.state.work[job.work].spec
        if spec.work_type != "search":
            return super().result(job)
        if text := spec.params.get(heuristic_weights.FILE):
            file = Output(heuristic_weights.FILE, digest_of(text), len(text), "heuristic")
            return CompleteJob(job.job, job.fence, {"candidates": 1}, outputs=(file,))
        if spec.template == TEMPLATE:
            found = answer(decode_message_chunks(spec.params, CandidatesRequest))
            return CompleteJob(job.job, job.fence, {"candidates": len(found.candidates)}, encode_message_chunks(found))
        assert (spec.params["games"], spec.params["groups"]) == ("40", "20")
        won = round(10 * heuristic_weights.decode_weights(spec.params["a"])["block"])
        return CompleteJob(job.job, job.fence, {"wins": won, "losses": 30 - won, "draws": 10})

    def weights_of_selfplay(self) -> set[str]:
        """Return the weights used by newly queued self-play items."""
        before = set(self.state.work)
        while not (new := [w for w in set(self.state.work) - before if w.startswith(f"selfplay-{KEY}-")]):
            self.run_round()
        return {one.digest for name in new for one in self.state.work[name].spec.inputs if one.name == "weights"}


@pytest.mark.system
def test_winning_weights_are_used_in_selfplay_and_as_the_next_opponent():
    tuning = Tuning(better=True)
    first = tuning.search("one")
    while (test := tuning.state.plans.get(build_weights_test_id(first))) is None or test.status == "running":
        tuning.run_round()
    assert (test.spec.players, test.winner) == (
        (player_name_for_weights(first), "heuristic"),
        player_name_for_weights(first),
    )
    assert tuning.weights_of_selfplay() == {first}
    evaluation = build_candidate_evaluation(tuning.state, KEY, 40)
    assert [(one.name, one.digest) for one in evaluation.inputs] == [("b", first)]
    assert evaluation.params["participant_b"] == player_name_for_weights(first)
    assert "engine" not in evaluation.params or "heuristic" not in evaluation.params["engine"]
    tuning.apply(*queue_selfplay(tuning.state))
    waiting = [row for row in tuning.state.work.values() if first in [one.digest for one in row.spec.inputs]]
    tuning.apply(*(DropHolder(first, holder) for holder in tuning.state.artifacts[first].holders))
    tuning.run_policies()
    assert "pending" in {row.status for row in waiting}
    assert "pending" not in {tuning.state.work[row.work].status for row in waiting}, "nobody can play with lost weights"
    assert tuning.weights_of_selfplay() == set()
    tuning.apply(AddHolder(first, "node-0"))
    assert tuning.weights_of_selfplay() == {first}
    config = tuning.state.config(KEY)
    stage = replace(config.selfplay.stage, params={"engine": "heuristic", "weights": ""})
    tuning.apply(change_setting(f"config/{KEY}", replace(config, selfplay=replace(config.selfplay, stage=stage))))
    assert tuning.weights_of_selfplay() == set(), "an operator wants the heuristic's own"


@pytest.mark.system
def test_weights_that_lose_their_test_change_nothing():
    tuning = Tuning(better=False)
    found = tuning.search("one")
    while (test := tuning.state.plans.get(build_weights_test_id(found))) is None or test.status == "running":
        tuning.run_round()
    assert test.winner != player_name_for_weights(found)
    assert tuning.weights_of_selfplay() == set()
    assert start_ab_tests_of_new_weights(tuning.state) == [], "each file has one test"


@pytest.mark.parametrize(
    ("counts", "score"),
    [
        ({"wins": 3, "losses": 1}, 0.75),
        ({"wins": 1, "losses": 1, "draws": 2}, 0.5),
        ({"wins": 1, "games": 4}, 0.25),
        ({"wins": 0, "losses": 4}, 0.0),
        ({"games": 4}, None),
        ({"wins": 0}, None),
    ],
)
def test_the_score_is_the_share_of_the_points(counts: dict[str, int], score: float | None):
    assert compute_score_from_win_counts(counts).get("score") == score

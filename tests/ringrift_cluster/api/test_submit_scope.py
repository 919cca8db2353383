"""No command of a `submit` token changes the champion, the head or the retained files, except by winning the gate."""

from __future__ import annotations

from collections.abc import Callable

import httpx
import pytest
from msgspec.structs import asdict, replace

from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command
from ringrift_cluster.operations.permissions.admission import admit_command
from ringrift_cluster.operations.permissions.authorization import Caller
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import COMMAND_TYPES, AttributedCommand, Command, unwrap_command
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import CompleteJob, StopJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import ReproduceModel
from statemachine.commands.origins import Creator, Purpose
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordPlanGames, StartPlan, StartPlan2, StartPlan3
from statemachine.commands.searches import (
    BeginGeneration,
    EndSearch,
    StartOptionSearch,
    StartSearch,
    StartSearch2,
    TellCandidate,
)
from statemachine.commands.work import AddWork, AddWork2, AddWork4, CancelWork, DismissFailures, RetryWork
from statemachine.models.training_line import find_head
from statemachine.origins import build_pipeline_origin
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.settings.templates import Template
from statemachine.types import Dimension, Format, Input, Output, Scope
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.ringrift_cluster.api.guarded import bearer, propose_with_token
from tests.support.memory_replica import MemoryReplica
from tests.support.staged_pipelines import StatefulPipeline
from tests.support.state_machine import build_pair_result, change_setting, define_template, digest_of
from tests.support.training_lines import BY_ADMIN, BY_USER

PIPELINE_ORIGIN = build_pipeline_origin(Purpose.TRAINING)
SPACE = (Dimension("rate", "0", "1"),)


class Target(StatefulPipeline):
    """A config whose candidates lose their matches, and whose pipeline trains no further."""

    def __init__(self, promote: str) -> None:
        super().__init__(score=0, promote=promote)
        self.apply(define_template())
        *_, self.model = self.train(3)
        del self.policies["training"]
        for _ in range(15):
            self.run_round()
        self.champion = self.state.index.champions[self.key]
        self.gate = self.state.configs()[self.key].gate
        self.rival = self.model.digest if promote == "test" else self.model.parent
        self.players = tuple(f"{digest}@{self.gate.harness}" for digest in (self.rival, self.champion))

    def result(self, job: Job) -> CompleteJob:
        item = self.state.work[job.work]
        if job.work_type == "search":
            # This stands in for the optimizer, so that the leader queues the user's evaluation.
            self.apply(BeginGeneration("search", 1, (("0.5",),), ""))
            return CompleteJob(job.job, job.fence)
        if item.spec.template != "run" and not item.reproduces:
            return super().result(job)
        outputs = tuple(Output(kind, digest_of(f"{job.job} {kind}"), 10, kind) for kind in ("model", TRAINING_STATE))
        return CompleteJob(job.job, job.fence, outputs=outputs)

    def send(self, command: Command) -> bool:
        """Send a command with a `submit` token, and return whether the API has admitted it."""
        try:
            self.apply(admit_command(self.state, Caller("bob", Scope.SUBMIT), command, is_encoded=True))
        except Problem:
            return False
        return True

    def build_item(self, work_type: str = "training") -> AddWork:
        name = f"training-{self.key}-g{self.model.generation + 1}-0"
        return AddWork(name, work_type, self.key, template="run", inputs=(Input("init", self.champion),))

    def build_gating_match(self) -> StartGauntlet:
        return build_gating_match_command(self.gate, "mine", self.key, self.rival, self.players[1], self.gate.cap_games)

    def build_plan(self) -> StartPlan:
        return StartPlan("plan", self.key, Format.FIXED, self.players, 20)

    def build_search(self) -> StartSearch:
        return StartSearch("search", SPACE, self.build_item(), "loss")


def list_attempts(target: Target) -> list[list[Command]]:
    """Return sequences of commands with which a user might try to change the course of training."""
    item, match, plan, search = (
        target.build_item(),
        target.build_gating_match(),
        target.build_plan(),
        target.build_search(),
    )
    false_win = build_pair_result(*target.players, wins=500)
    job = target.list_live_jobs()[0] if target.list_live_jobs() else next(iter(target.state.jobs.values()))
    return [
        [item, replace(target.build_item("initial"), work="first"), AddWork2(**asdict(replace(item, work="second")))],
        [AddWork4(**asdict(item), origin=PIPELINE_ORIGIN), AttributedCommand(PIPELINE_ORIGIN, item)],
        [AttributedCommand(BY_ADMIN, item)],
        [replace(match, elo0=-1_200, elo1=-600)],
        [match, replace(item, work="mine-0", gauntlet="mine"), RecordMatch("claimed", target.key, false_win)],
        [ReproduceModel(target.model.digest, "again", 1, candidate=True)],
        [plan, RecordPlanGames("claimed", "plan", "test", false_win), ForfeitMatch("plan", "test", "absent")],
        [
            StartPlan2(**asdict(plan)),
            StartPlan3(**asdict(plan)),
            EndPlan("plan", "completed", winner=target.players[0]),
        ],
        [
            search,
            StartSearch2(**asdict(search)),
            TellCandidate("search", 1, 0, "1"),
            EndSearch("search", "completed", "done"),
        ],
        [StartOptionSearch(**asdict(search), base=target.players[1])],
        [StopJob(job.job, job.fence, "enough"), CancelWork(job.work), RetryWork(target.model.work), DismissFailures()],
    ]


@pytest.mark.system
@pytest.mark.parametrize("promote", ["test", "always"])
def test_no_command_changes_the_champion_the_head_or_the_retained_files(promote):
    sent_types = set()
    for number in range(len(list_attempts(Target(promote)))):
        target = Target(promote)
        head, states = find_head(target.state, target.key), target.stored_states()
        for command in list_attempts(target)[number]:
            sent_types.add(type(unwrap_command(command)))
            target.send(command)
        for _ in range(15):
            target.run_round()
        assert target.state.index.champions[target.key] == target.champion, number
        assert find_head(target.state, target.key) == head, number
        assert states <= target.stored_states(), number
    assert sent_types == {kind for kind in COMMAND_TYPES if kind.required_scope is Scope.SUBMIT}


def build_gating_match(replica: MemoryReplica) -> StartGauntlet:
    state = replica.machine.state
    spec = state.gauntlets["g-0"].spec
    return build_gating_match_command(state.configs()[CONFIG].gate, "mine", CONFIG, spec.candidate, spec.opponent, 200)


PLAN = StartPlan("plan", CONFIG, Format.ROUND_ROBIN, ("random", "heuristic", "greedy"), 10)
ITEM = AddWork("mine", "report", CONFIG, template="selfplay")
GAMES = build_pair_result("random", "heuristic", wins=1)


@pytest.mark.parametrize(
    ("build_command", "status"),
    [
        (build_gating_match, 200),
        (lambda replica: replace(build_gating_match(replica), elo0=-1_200, elo1=-600), 403),
        (lambda replica: replace(build_gating_match(replica), alpha_milli=499), 403),
        (lambda replica: replace(build_gating_match(replica), baselines=("other",)), 403),
        (lambda replica: replace(build_gating_match(replica), config="unknown"), 403),
        (lambda _: ITEM, 200),
        (lambda _: replace(ITEM, gauntlet="g-0"), 403),
        (lambda _: replace(ITEM, unique="training"), 200),
        (lambda _: replace(ITEM, unique=f"training/{CONFIG}"), 403),
        (lambda _: replace(ITEM, unique=f"after-training/{CONFIG}"), 403),
        (lambda _: AddWork4(**asdict(ITEM), window_games=10), 403),
        (lambda _: replace(ITEM, template="needs-games"), 400),
        (lambda _: StartSearch("search", SPACE, replace(ITEM, gauntlet="g-0"), "loss"), 403),
        (lambda _: StartSearch("search", SPACE, replace(ITEM, template="needs-games"), "loss"), 400),
        (lambda _: EndSearch("search", "completed", "done"), 403),
        (lambda _: replace(PLAN, plan="other", config="unknown"), 400),
        (lambda _: replace(PLAN, plan="other", rounds=3), 400),
        (lambda _: EndPlan("plan", "cancelled"), 200),
        (lambda _: EndPlan("plan", "completed", winner="random"), 403),
        (lambda _: ForfeitMatch("plan", "1-2", "absent", "random"), 403),
        (lambda _: RecordPlanGames("games", "plan", "no-such-match", GAMES), 400),
        (lambda _: RecordPlanGames("games", "round", "1-2", GAMES), 403),
        (lambda _: AttributedCommand(PIPELINE_ORIGIN, ITEM), 400),
    ],
)
async def test_propose_refuses_what_the_routes_refuse(
    build_command: Callable[[MemoryReplica], Command],
    status: int,
    auth_client: httpx.AsyncClient,
    replica: MemoryReplica,
):
    round_origin = build_pipeline_origin(Purpose.POPULATION_ROUND)
    population_round = AttributedCommand(round_origin, replace(PLAN, plan="round"))
    template = change_setting("template/needs-games", Template(("play", "{games}")))
    replica.commit_commands(PLAN, population_round, template)
    replica.proposed.clear()
    response = await propose_with_token(auth_client, "submit", build_command(replica))
    assert response.status_code == status, response.text
    assert bool(replica.proposed) == (status == 200)


REFUSED_REQUESTS = [
    (
        "/work/add",
        {"work_type": "report", "template": "needs-games"},
        AddWork("mine", "report", template="needs-games"),
    ),
    ("/work/add", {"work_type": "report", "template": "selfplai"}, AddWork("mine", "report", template="selfplai")),
    (
        "/tournament/start",
        {"config": CONFIG, "players": PLAN.players, "format": "round-robin", "rounds": 3},
        replace(PLAN, rounds=3),
    ),
]


@pytest.mark.parametrize(("path", "body", "command"), REFUSED_REQUESTS)
async def test_a_route_and_propose_refuse_a_command_for_the_same_reason(
    path: str, body: dict[str, object], command: Command, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    replica.commit_commands(change_setting("template/needs-games", Template(("play", "{games}"))))
    replica.proposed.clear()
    responses = [await auth_client.post(path, json=body, headers=bearer(token)) for token in ("submit", "admin")]
    responses.append(await propose_with_token(auth_client, "submit", command))
    assert [response.status_code for response in responses] == [400, 400, 400]
    assert len({response.json()["detail"] for response in responses}) == 1
    assert not replica.proposed


async def test_an_administrator_can_propose_an_item_that_the_route_refuses(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    replica.commit_commands(change_setting("template/needs-games", Template(("play", "{games}"))))
    await propose_with_token(auth_client, "admin", replace(ITEM, template="needs-games"))
    assert ITEM.work in replica.machine.state.work


@pytest.mark.parametrize(("token", "creator"), [("submit", Creator.USER), ("admin", Creator.ADMIN)])
async def test_the_creator_follows_from_the_token(
    token: str, creator: Creator, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    body = {"work_id": "routed", "work_type": "report", "template": "selfplay"}
    await auth_client.post("/work/add", json=body, headers=bearer(token))
    claims = (AttributedCommand(origin, replace(ITEM, work=origin.creator)) for origin in (BY_ADMIN, BY_USER))
    await propose_with_token(auth_client, token, ITEM, *claims, build_gating_match(replica), PLAN)
    state = replica.machine.state
    rows = (
        *(state.work[name] for name in ("routed", "mine", "admin", "user")),
        state.gauntlets["mine"],
        state.plans["plan"],
    )
    assert {row.origin.creator for row in rows} == {creator}

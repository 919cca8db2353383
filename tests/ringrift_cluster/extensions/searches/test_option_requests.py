"""Searches for the options of an engine, from the request to the result, with the real controller."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest
from msgspec import convert
from msgspec.structs import replace

from executors.jobs.search_messages import (
    CandidatesRequest,
    decode_message_chunks,
    encode_message_chunks,
)
from executors.workloads.cma_es import answer
from ringrift_cluster.controllers.search_items import TEMPLATE as OPTIMIZER
from ringrift_cluster.extensions.searches.option_requests import build_option_search, find_base_of_request
from ringrift_cluster.extensions.searches.views import build_search_view
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.permissions.code_selection import explain_why_command_needs_admin
from ringrift_cluster.operations.projects.versions import find_versions_to_keep
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ranges import range_to_dimension
from ringrift_cluster.protocol.searches import SearchStart, SearchState
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.searches import StartOptionSearch, StartSearch
from statemachine.errors import Done
from statemachine.schema.jobs import Job
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import MatchResult, Tally
from tests.support.fleet import Fleet
from tests.support.messages import mentions
from tests.support.state_machine import change_setting, digest_of

OLD, NEW = ProjectVersion(digest_of("old")), ProjectVersion(digest_of("new"))
REFEREE = Template(
    ("referee", "{tree_a}", "{tree_b}", "{options_a}", "{options_b}", "{tc}", "{groups}", "{first_opening}"),
    project="engine",
)
SPACE = {"Skill Level": {"low": 0, "high": 20, "integer": True}, "Prune[0]": {"choices": [True, False]}}


def define_engine(selected: ProjectVersion, clock: str) -> tuple[Any, ...]:
    stage = Stage(template="referee", params={"tc": clock})
    config = GameConfig(
        stage, Selfplay(stage), Training(stage), Gate(stage, groups_per_job=10), evaluation_only=True, enabled=False
    )
    project = ProjectVersions(selected=selected.digest, versions=(OLD, NEW))
    return change_setting("project/engine", project), change_setting("config/chess", config)


class EngineFleet(Fleet):
    """A fleet whose engine wins one of 20 games for each skill level."""

    def __init__(self) -> None:
        super().__init__(peers=2, slots=8, profile=None)
        self.matches: list[Job] = []
        self.extra_counts: dict[str, int] = {}
        self.error, self.lowest_failing_skill = "", 0
        project, config = define_engine(OLD, "10+0.1")
        results = self.apply(project, change_setting("template/referee", REFEREE), config)
        assert all(isinstance(result, Done) for result in results), results

    def build_command(self, **fields: Any) -> StartOptionSearch:
        body = convert({"config": "chess", "space": SPACE, **fields}, SearchStart)
        space = tuple(range_to_dimension(name, values) for name, values in body.space.items())
        search = StartSearch("s", space, generations=3, population=6)
        return build_option_search(self.state, body, search, find_base_of_request(self.state, body), 2)

    def finish_job(self, job: Job) -> None:
        spec = self.state.work[job.work].spec
        if spec.template == OPTIMIZER:
            response = answer(decode_message_chunks(spec.params, CandidatesRequest))
            self.apply(CompleteJob(job.job, job.fence, {"candidates": 1}, encode_message_chunks(response)))
            return
        wins = int(json.loads(spec.params["options_a"])["Skill Level"])
        if self.error and wins >= self.lowest_failing_skill:
            self.apply(FailJob(job.job, job.fence, "user", self.error, 1), step_ms=5_000)
            return
        self.matches.append(job)
        match = MatchResult(
            spec.params["participant_a"], spec.params["participant_b"], (Tally(1, 1, wins, 20 - wins, 0),)
        )
        counts = {"games": 20, "wins": wins, "losses": 20 - wins, **self.extra_counts}
        self.apply(CompleteJob(job.job, job.fence, counts, match=match))

    def run_search(self) -> SearchState:
        for _ in range(500):
            if self.state.searches["s"].status != "running":
                return build_search_view(self.state, self.state.searches["s"], detailed=True)
            self.run_round()
        raise AssertionError(self.state.searches["s"])


def test_candidates_play_the_same_base_under_the_same_conditions_after_an_update() -> None:
    fleet = EngineFleet()
    fleet.extra_counts = {"crashes_a": 1, "book_size": 1_000, "deterministic": 1}
    fleet.apply(fleet.build_command(base="current,Skill Level=9,Hash=8"))
    fleet.apply(*define_engine(NEW, "60+0.6"), change_setting("template/referee", replace(REFEREE, cwd="/other")))
    assert OLD.digest in find_versions_to_keep(fleet.state)
    search = fleet.run_search()

    items = [fleet.state.work[job.work].spec for job in fleet.matches]
    assert {job.version for job in fleet.matches} == {OLD.digest}
    assert {fleet.state.template(item.template) == REFEREE for item in items} == {True}
    assert {(item.params["tc"], item.params["options_b"]) for item in items} == {
        ("10+0.1", '{"Hash":"8","Skill Level":"9"}')
    }
    assert {json.loads(item.params["options_a"])["Hash"] for item in items} == {"8"}
    assert sorted(int(item.params["first_opening"]) for item in items) == [*range(0, 200, 10)]
    assert len({item.params["opening_seed"] for item in items}) == 1
    assert not fleet.state.matches

    assert search.status == "completed"
    assert search.estimate.fitness == int(search.optimum["Skill Level"]) / 20 > 0.7
    assert (search.tuning.games, search.tuning.faults["crashes_a"], search.tuning.warnings) == (400, 20, [])
    assert search.candidates[0].faults == {"crashes_a": 1}
    words = shlex.split(search.tuning.verify_command)
    assert words[-4:] == ["-p", "tc=10+0.1", "--referee", OLD.digest[:12]]
    roster = PlayerNameResolver(fleet.state, words[3])
    tuned, base = roster.resolve_player_names(words[4:6])
    assert (base, roster.options[tuned]) == (items[0].params["participant_b"], {"Hash": "8", **search.optimum})


@pytest.mark.parametrize(
    ("error", "lowest_failing_skill"),
    [("player a cannot play: zebra", 12), ("player b cannot play: zebra", 0), ("zebra", 0)],
)
def test_a_search_that_cannot_be_played_ends_with_the_error_and_no_best(error: str, lowest_failing_skill: int) -> None:
    fleet = EngineFleet()
    fleet.error, fleet.lowest_failing_skill = error, lowest_failing_skill
    fleet.apply(fleet.build_command())
    search = fleet.run_search()
    assert (search.status, search.best, search.estimate, search.tuning.verify_command) == ("failed", None, None, "")
    assert "zebra" in search.reason


@pytest.mark.parametrize("deterministic", [0, 1])
def test_repeated_games_give_no_estimate(deterministic: int) -> None:
    fleet = EngineFleet()
    fleet.extra_counts = {"book_size": 12, "deterministic": deterministic}
    fleet.apply(fleet.build_command())
    search = fleet.run_search()
    assert (search.estimate is None, len(search.tuning.warnings)) == (bool(deterministic), 1 + deterministic)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"params": {"tx": "1"}}, ["tx", "tc"]),
        ({"params": {"options_a": "{}"}}, ["options_a"]),
        ({"base": "git:abcdef"}, ["git:abcdef"]),
        ({"base": "current", "space": {}}, ["128"]),
        ({"space": {f"x{n}": {"low": 0, "high": 1} for n in range(129)}}, ["129", "128"]),
        ({"space": {f"{n:040}": {"low": 0, "high": 1} for n in range(99)}}, ["4096"]),
        ({"space": {"Style": {"choices": ["a,b", "c"]}}}, ["a,b", "Style"]),
    ],
)
def test_an_invalid_request_is_refused(fields: dict[str, Any], words: list[str]) -> None:
    with pytest.raises(Problem) as refusal:
        EngineFleet().build_command(**fields)
    assert mentions(str(refusal.value), " ".join(words))


def test_a_referee_without_options_is_refused() -> None:
    fleet = EngineFleet()
    fleet.apply(change_setting("template/referee", replace(REFEREE, argv=("referee", "{tc}"))))
    with pytest.raises(Problem, match="options_a"):
        fleet.build_command()


def test_an_engine_can_have_128_options() -> None:
    fleet = EngineFleet()
    margins = {f"FutilityMargin[{n}]": {"low": 0, "high": 2_000, "integer": True} for n in range(126)}
    fleet.apply(fleet.build_command(space=SPACE | margins))
    assert (len(fleet.run_search().optimum), fleet.refused) == (128, [])


@pytest.mark.parametrize(
    ("fields", "needs_admin"),
    [
        ({"base": "current,Hash=8", "params": {"tc": "1+0.01"}}, False),
        ({"base": f"build:{NEW.digest[:12]}"}, True),
        ({"base": "current,EvalFile=/opt/plugin.so"}, True),
        ({"space": {"EvalFile": {"choices": ["small.nnue", "/opt/plugin.so"]}}}, True),
        ({"params": {"tc": "--engine=other"}}, True),
    ],
)
def test_only_an_administrator_chooses_code(fields: dict[str, Any], needs_admin: bool) -> None:
    fleet = EngineFleet()
    assert bool(explain_why_command_needs_admin(fleet.state, fleet.build_command(**fields))) == needs_admin

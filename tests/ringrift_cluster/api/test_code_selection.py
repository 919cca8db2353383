"""Only an administrator chooses which code runs. The tests check the command line that a node would start."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import httpx
import pytest
from msgspec.structs import replace

from executors.engines import heuristic_weights, version_players
from executors.jobs import templates
from executors.jobs.placeholder_roles import JOB_DIRECTORIES, NODE_CODE
from executors.process.shim_client import ShimJobSpec
from ringrift_cluster.api.context import Services
from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.controllers.search_items import TEMPLATE as OPTIMIZER_TEMPLATE
from ringrift_cluster.extensions.learner.game_module_settings import build_game_module_templates
from ringrift_cluster.operations.permissions.authorization import Caller, authorize_command
from ringrift_cluster.projects import manifest
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import COMMAND_TYPES, Command, IdempotentCommand, SignedCommand
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import CompleteJob, StopJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import ReproduceModel
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordPlanGames, StartPlan, StartPlan2, StartPlan3
from statemachine.commands.searches import EndSearch, StartOptionSearch, StartSearch, StartSearch2, TellCandidate
from statemachine.commands.work import AddWork, AddWork2, AddWork4, CancelWork, DismissFailures, PlaceWork, RetryWork
from statemachine.settings import Host
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.types import Dimension, Format, Input, Output, Scope, Take
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.ringrift_cluster.api.guarded import bearer, hash_secret, propose_with_token
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting, define_project

ROOT_DIR = Path(__file__).parents[3]
#: The built-in placeholders that are plain values. Every other one must be reserved for administrators.
PLAIN_VALUES = {
    *("job", "work", "config", "board", "players", "fence", "seed", "gpus"),
    *("nodes", "rank", "gpu_count", "nproc", "master_addr", "master_port"),
    *("options_a", "options_b", "first_opening", "opening_seed", "machine_speed"),
    "cache",  # Released templates have ordinary parameters of this name.
}
#: The parameters of the shipped templates that choose code, other than the built-in placeholders.
SHIPPED_CODE_PARAMETERS = {"sides", "program", "options"}
BUILT_IN_NAMES = sorted({*templates.BUILT_IN, *templates.AUTOMATIC})
OWN_PYTHON = "/node/python"
SELECTED, OTHER = "5e" * 32, "07" * 32


def shipped_templates() -> dict[str, Template]:
    examples = sorted(file.parent for file in ROOT_DIR.glob(f"examples/*/{manifest.FILE}"))
    projects = [ROOT_DIR / "ringrift_cluster/deploy/starter", *examples]
    return {
        **builtin_job_templates(0),
        "own-game-selfplay": build_game_module_templates("own-game")["own-game-selfplay"],
        version_players.TEMPLATE: version_players.build_version_match_job_template(),
        **{file.stem: manifest.load_builtin_template(file.stem) for file in sorted(manifest.TEMPLATES.glob("*.json"))},
        **{
            stage.template: stage.program
            for directory in projects
            for stage in manifest.load_project(directory, "").stages
        },
    }


SHIPPED = shipped_templates()


def install(replica: MemoryReplica, template: Template, **stage_params: str) -> None:
    """Make `template` the program of every stage of the config."""
    stage = Stage(template="t", params=stage_params)
    config = GameConfig(initial=stage, selfplay=Selfplay(stage), training=Training(stage), gate=Gate(stage))
    replica.commit_commands(change_setting("template/t", template), change_setting(f"config/{CONFIG}", config))


def item(work: str = "w", **fields: Any) -> AddWork:
    return AddWork(work, "selfplay", **{"config": CONFIG, "template": "t", **fields})


def rendered(replica: MemoryReplica, template: Template, work: AddWork) -> ShimJobSpec:
    """Return what a node would start for an item. The placeholders that it leaves out get the value 1."""
    single, _ = templates.find_single_and_list_placeholders(template)
    defaults = dict.fromkeys(single - {*BUILT_IN_NAMES}, "1") | {"machine_speed": "1"} | template.defaults
    lists = dict.fromkeys(templates.list_input_placeholder_prefixes(template), Path("/job/list"))
    inputs = {source.name: Path("/job/inputs", source.name) for source in work.inputs}
    paths = templates.JobPaths(Path("/job"), OWN_PYTHON, inputs, lists)
    job = next(iter(replica.machine.state.jobs.values()))
    tree = "/code" if template.project else template.tree  # A node unpacks a project's code before it renders.
    return templates.render_job_command(replace(template, defaults=defaults, tree=tree), work, job, paths, {})


def is_allowed(guarded: Services, command: Command, scope: Scope = Scope.SUBMIT) -> bool:
    try:
        authorize_command(guarded.replica.live_state(), Caller("somebody", scope), command)
    except Problem as problem:
        if problem.code != "forbidden":
            raise
        return False
    return True


def test_every_built_in_placeholder_is_classified():
    assert {*BUILT_IN_NAMES} - PLAIN_VALUES == (NODE_CODE | JOB_DIRECTORIES) - {"sides", templates.MODEL_TREE}


def test_every_command_of_the_submit_scope_is_classified():
    checked = {AddWork, AddWork2, RetryWork, ReproduceModel, StartGauntlet, StartPlan, StartPlan2, StartPlan3}
    checked |= {StartSearch, StartOptionSearch, StartSearch2, AddWork4}
    start_nothing = {CancelWork, StopJob, RecordMatch, RecordPlanGames, ForfeitMatch, EndPlan, TellCandidate, EndSearch}
    start_nothing.add(DismissFailures)
    assert {kind for kind in COMMAND_TYPES if kind.required_scope is Scope.SUBMIT} == checked | start_nothing


@pytest.mark.system
@pytest.mark.parametrize("name", SHIPPED)
def test_only_administrators_change_the_program_of_a_shipped_template(
    name: str, guarded: Services, replica: MemoryReplica
):
    template = SHIPPED[name]
    install(replica, template)
    original = rendered(replica, template, item())
    code_names = {*BUILT_IN_NAMES, *SHIPPED_CODE_PARAMETERS} - PLAIN_VALUES
    used_names = templates.find_single_and_list_placeholders(template)[0]
    for placeholder in sorted({*BUILT_IN_NAMES, *used_names}):
        attempts = [item(params={placeholder: value}) for value in ("chosen", "7", "/outside", "../outside")]
        for work in (*attempts, item(inputs=(Input(placeholder, CHAMPION),))):
            allowed = {scope for scope in Scope if is_allowed(guarded, work, scope)}
            assert {Scope.ADMIN} <= allowed <= {Scope.ADMIN, Scope.SUBMIT}
            if Scope.SUBMIT in allowed:
                order = rendered(replica, template, work)
                assert (order.argv[:2], order.env, order.cwd) == (original.argv[:2], original.env, original.cwd)
                assert not any("outside" in word for word in order.argv), work
                assert placeholder not in code_names or order == original, work
        assert is_allowed(guarded, attempts[1]) or placeholder in code_names, placeholder


@pytest.mark.parametrize("scope", list(Scope))
async def test_the_interpreter_that_runs_depends_on_the_scope(
    scope: Scope, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    template = SHIPPED["initial"]
    install(replica, template)
    body = {"work_id": "w", "work_type": "report", "template": "t", "params": {"python": "chosen"}}
    response = await auth_client.post("/work/add", json=body, headers=bearer(scope))
    stored = replica.machine.state.work.get("w")
    program = rendered(replica, template, stored.spec).argv[0] if stored else None
    assert (response.status_code, program) == ((200, "chosen") if scope is Scope.ADMIN else (403, None))


async def test_a_cluster_without_tokens_accepts_an_override(client: httpx.AsyncClient, replica: MemoryReplica):
    install(replica, SHIPPED["initial"])
    body = {"work_id": "w", "work_type": "report", "template": "t", "params": {"python": "chosen"}}
    await client.post("/work/add", json=body)
    assert rendered(replica, SHIPPED["initial"], replica.machine.state.work["w"].spec).argv[0] == "chosen"


def requests_that_set(name: str) -> list[tuple[str, Any]]:
    work = {"work_type": "initial", "config": CONFIG}
    with_parameter = {**work, "params": {name: "chosen"}}
    search = {"measure": "loss", "space": {"rate": {"low": 0, "high": 1}}}
    return [
        ("/work/add", with_parameter),
        ("/work/add", [work, with_parameter]),
        ("/work/add", {"items": [work, with_parameter]}),
        ("/work/add", {**work, "config": {"config_key": CONFIG, name: "chosen"}}),
        ("/work/add", {**work, "inputs": [{"name": name, "digest": CHAMPION}]}),
        ("/work/add", {**work, "depends_on": ["sp-0"], "inputs": [{"name": name, "work": "sp-0"}]}),
        ("/selfplay/start", {"config_key": CONFIG, "template": "t", name: "chosen"}),
        ("/cmaes/start", {**search, "evaluation": with_parameter}),
        ("/cmaes/start", {**search, "evaluation": work, "space": {name: {"choices": ["one", "two"]}}}),
        ("/cmaes/start", {**search, "evaluation": work, "space": {name: {"low": 0, "high": 1}}}),
        (
            "/ssh_tournament/run",
            {"run_id": "r", "board": "hex8", "tiers": "D1,D2", "template": "t", "params": {name: "chosen"}},
        ),
    ]


@pytest.mark.parametrize(("path", "body"), requests_that_set("runner"))
async def test_every_route_refuses_a_choice_of_code_and_changes_nothing(
    path: str, body: Any, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    install(replica, Template(argv=("{runner}",), defaults={"runner": "0"}))
    replica.commit_commands(change_setting("host/h1", Host(gateway="gpu-1", address="127.0.0.1", user="u")))
    replica.proposed.clear()
    response = await auth_client.post(path, json=body, headers=bearer("submit"))
    assert (response.status_code, response.json()["code"], replica.proposed) == (403, "forbidden", [])
    assert "'runner'" in response.json()["detail"]
    assert (await auth_client.post(path, json=body, headers=bearer("admin"))).status_code == 200


OVERRIDE = item(params={"python": "chosen"})
SPACE = (Dimension("p0", "0", "1"),)


@pytest.mark.parametrize(
    "command",
    [
        OVERRIDE,
        replace(OVERRIDE, template=""),
        IdempotentCommand("r", 10**6, OVERRIDE),
        SignedCommand("submit", IdempotentCommand("r", 10**6, OVERRIDE)),
        AddWork2("w", "x", template="t", depends_on=("sp-0",), takes=(Take("tree", "sp-0"),)),
        AddWork2("w", "x", template="t", depends_on=("sp-0",), takes=(Take("run", "sp-0", "*"),)),
        StartSearch("s", SPACE, OVERRIDE, "loss"),
        StartSearch2("s", SPACE, item(), "loss", names=("python",)),
        StartSearch("s", SPACE, item(template="", params={"engine_mode": "--other"}), "loss"),
    ],
)
async def test_a_raw_or_forwarded_proposal_is_checked(
    command: Command, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    """A follower forwards commands to `POST /propose` of a voter, with the caller's token."""
    install(replica, Template(argv=("{python}", "{each:run0}", "{engine}")))
    index = replica.machine.index
    response = await propose_with_token(auth_client, "submit", CancelWork("sp-0", "harmless"), command)
    assert (response.status_code, response.json()["code"], replica.machine.index) == (403, "forbidden", index)


async def test_an_item_is_refused_by_a_node_that_lacks_its_template(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    replica.proposed.clear()
    response = await propose_with_token(auth_client, "submit", item(template="new"))
    assert (response.status_code, replica.proposed) == (400, [])


@pytest.mark.parametrize(
    ("template", "accepted", "refused"),
    [
        (Template(argv=("engine", "{x}")), ["-1", "10+0.1", "books/a.epd", "a b; c"], ["--run=a", "-c", "~/a", "a,/b"]),
        (Template(argv=("engine", "--x={x}")), ["--a", '{"Hash":"1"}'], ['{"Log":"/a"}', '{"Log":"\\u002fa"}']),
        (Template(argv=("engine", "{x}")), ["books/a.epd", r"loss (\d+\.\d+)"], ["/data/raft/journal.db"]),
        (Template(argv=("engine", "--x=/data/{x}")), ["syzygy/5"], ["../etc"]),
        (Template(argv=("{x}",)), [], ["/data/engine.bin"]),
        (Template(argv=("sh", "-c", "engine {x}")), ["3", "fast"], ["", "a b", "a;b", "$(a)", "`a`", "a\nb", "-a"]),
        (Template(argv=("engine",), env={"A": "{x}"}), ["4", "1e-3"], ["lib", "4\n"]),
        (Template(argv=("engine",), cwd="/opt/v{x}"), [], ["2"]),
        (Template(argv=("{x}",), defaults={"x": "engine"}), ["engine"], ["other"]),
    ],
)
def test_the_values_that_a_position_accepts(
    template: Template, accepted: list[str], refused: list[str], guarded: Services, replica: MemoryReplica
):
    install(replica, template)
    assert [value for value in accepted + refused if is_allowed(guarded, item(params={"x": value}))] == accepted


def test_the_id_and_the_config_of_an_item_do_not_choose_code(guarded: Services, replica: MemoryReplica):
    install(replica, Template(argv=("sh", "-c", "engine {config}"), env={"RUN": "{work}"}))
    assert is_allowed(guarded, item("play-1"))
    assert not is_allowed(guarded, item("a/../../b"))
    assert not is_allowed(guarded, item(config="a; b"))
    install(replica, Template(argv=("/opt/{board}/engine",)))
    assert is_allowed(guarded, item())
    assert not is_allowed(guarded, item(config="other_2p"))
    install(replica, Template(argv=("/opt/{job}",)))
    assert not is_allowed(guarded, item())


async def test_an_item_gets_the_program_that_an_administrator_set_for_its_stage(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    template = Template(argv=("referee", "{program}", "{games}"))
    install(replica, template, program="/usr/games/engine")
    body = {"work_id": "w", "work_type": "initial", "config": CONFIG, "params": {"games": 4}}
    assert (await auth_client.post("/work/add", json=body, headers=bearer("submit"))).status_code == 200
    order = rendered(replica, template, replica.machine.state.work["w"].spec)
    assert order.argv == ("referee", "/usr/games/engine", "4")


def add_versions(replica: MemoryReplica, selected: str = SELECTED, other: str = OTHER) -> None:
    replica.commit_commands(
        *(RegisterArtifact(digest, 1, "project", "", "gpu-1") for digest in (selected, other)),
        define_project(ProjectVersion(selected), ProjectVersion(other)),
    )


def test_a_job_can_neither_read_project_code_nor_upload_a_file(guarded: Services, replica: MemoryReplica):
    install(replica, Template(argv=("engine", "{model}")))
    add_versions(replica)
    replica.commit_commands(change_setting(f"template/{OPTIMIZER_TEMPLATE}", Template(argv=("optimizer",))))
    assert is_allowed(guarded, item(inputs=(Input("model", CHAMPION),)))
    assert not is_allowed(guarded, item(inputs=(Input("model", SELECTED),)))
    assert not is_allowed(guarded, item(template=OPTIMIZER_TEMPLATE, params={heuristic_weights.FILE: "text"}))


@pytest.mark.parametrize(
    ("player", "status"),
    [("current,Hash=64", 200), (f"git:{OTHER[:8]}", 403), ("current,Debug Log File=/a", 403)],
)
async def test_the_players_of_a_test_run_the_selected_code(
    player: str, status: int, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    add_versions(replica)
    install(replica, Template(argv=("ref", "{tree_a}", "{tree_b}", "{options_a}", "{options_b}"), project="othello"))
    requests = {
        "/abtest/create": {"config": CONFIG, "model_a": player, "model_b": "current"},
        "/tournament/start": {"config": CONFIG, "agent_ids": [player, "current"]},
    }
    for path, body in requests.items():
        response = await auth_client.post(path, json=body, headers=bearer("submit"))
        assert response.status_code == status, response.text
        assert (await auth_client.post(path, json=body, headers=bearer("admin"))).status_code == 200


@pytest.mark.parametrize("form", ["build:{}", CHAMPION + "@version:{}", CHAMPION + "@build:{}"])
def test_a_player_names_no_version_but_the_selected_one(form: str, guarded: Services, replica: MemoryReplica):
    install(replica, Template(argv=("engine",)))
    add_versions(replica, other="5f" * 32)
    for prefix, expected in (("5e5e", True), ("5f5f", False), ("5", False), ("99", False)):
        player = form.format(prefix)
        commands = [
            item(params={"participant_b": player}),
            StartPlan("p", CONFIG, Format.FIXED, ("random", player), 2),
            StartGauntlet("g", CONFIG, CHAMPION, player),
            StartSearch("s", (Dimension("participant_a", choices=("random", player)),), item(), "loss"),
        ]
        assert [is_allowed(guarded, command) for command in commands] == [expected] * len(commands)


@pytest.mark.parametrize(("argv", "expected"), [(("match", "{a}", "{b}"), True), (("{b}",), False)])
def test_the_name_of_a_baseline_is_not_a_program(
    argv: tuple[str, ...], expected: bool, guarded: Services, replica: MemoryReplica
):
    install(replica, Template(argv=argv))
    assert is_allowed(guarded, StartGauntlet("g", CONFIG, CHAMPION, "random")) == expected
    assert is_allowed(guarded, StartPlan("p", CONFIG, Format.FIXED, ("random", "greedy"), 2)) == expected


@pytest.mark.parametrize(("params", "status"), [({"games": "4"}, 200), ({"python": "chosen"}, 403)])
async def test_a_retry_is_checked_like_a_new_item(
    params: dict[str, str], status: int, auth_client: httpx.AsyncClient, replica: MemoryReplica
):
    install(replica, Template(argv=("{python}", "play.py")))
    replica.commit_commands(item(params=params), CancelWork("w"))
    assert (
        await auth_client.post("/work/retry", json={"work_id": "w"}, headers=bearer("submit"))
    ).status_code == status
    assert replica.machine.state.work["w"].status == ("pending" if status == 200 else "cancelled")


@pytest.mark.parametrize(
    ("params", "selected", "expected"),
    [({}, SELECTED, True), ({"python": "chosen"}, SELECTED, False), ({}, OTHER, False)],
)
def test_a_reproduction_runs_neither_an_override_nor_an_earlier_version(
    params: dict[str, str], selected: str, expected: bool, guarded: Services, replica: MemoryReplica
):
    add_versions(replica)
    install(replica, Template(argv=("{python}", "train.py"), project="othello"))
    state, model = replica.machine.state, hash_secret("model")
    replica.commit_commands(AddWork("w", "training", CONFIG, template="t", params=params))
    replica.commit_commands(PlaceWork("w", "gpu-1", state.peers["gpu-1"].incarnation))
    replica.commit_commands(
        CompleteJob("w.1", state.jobs["w.1"].fence, outputs=(Output("model.pt", model, 10, "model"),))
    )
    add_versions(replica, selected, OTHER if selected == SELECTED else SELECTED)
    reproduction = ReproduceModel(model, "again", 1)
    assert is_allowed(guarded, reproduction) == expected
    replica.commit_commands(reproduction)
    assert is_allowed(guarded, RetryWork("again")) == expected

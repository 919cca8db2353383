"""Defaults that submitted work items inherit from their config, and the engines that each template supports."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.engines import modes as engine_modes
from ringrift_cluster.config.settings_profiles import Profile
from ringrift_cluster.controllers.work_defaults import (
    apply_work_defaults,
    describe_invalid_stage_params,
    describe_missing_arguments,
    explain_wait_for_external_worker,
)
from ringrift_cluster.extensions.searches.generations import advance_parameter_searches
from ringrift_cluster.operations.work.new_items import ItemWarningBuilder, validate_item_against_template
from ringrift_cluster.projects import manifest
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import RenewJobs
from statemachine.commands.searches import BeginGeneration, StartSearch
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.settings import codec as settings_codec
from statemachine.types import Dimension, Input, JobProgress, Needs
from tests.support.fleet import Fleet

CONFIG = "square8_2p"
OLD = Path("/opt/ringrift/ai-service")


@pytest.fixture(scope="module")
def fleet():
    return Fleet(profile=Profile.FLEET)


@pytest.fixture(scope="module", params=[True, False], ids=["gpus", "cpus"])
def adopted(request, tmp_path_factory):
    """A cluster whose pipeline runs the scripts of a RingRift checkout, with every bundled template."""
    checkout = tmp_path_factory.mktemp("checkout")
    for name in ("scripts/run_self_play_soak.py", "scripts/evaluate_ai_models.py", "app/training/train.py"):
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).touch()
    found = manifest.load_project(checkout, "python", request.param)
    made = Fleet()
    for path in sorted(manifest.TEMPLATES.glob("*.json")):
        setting = manifest.bind_template_to_checkout(manifest.load_builtin_template(path.stem), checkout, "python")
        made.apply(ChangeSetting(f"template/{path.stem}", settings_codec.encode(setting)))
    made.apply(ChangeSetting(f"config/{CONFIG}", settings_codec.encode(manifest.build_game_config(found, CONFIG))))
    return made, request.param


def wait(fleet, minutes):
    for _ in range(30 * minutes):
        fleet.apply(step_ms=2_000)


def queued(fleet, work_type="selfplay", template="", config=CONFIG, **more):
    """Return the command that queues the work item, and the reason for its rejection, if any."""
    item = apply_work_defaults(fleet.state, AddWork("new", work_type, config=config, template=template, **more))
    return item, validate_item_against_template(fleet.state, item)


def test_an_item_without_a_template_gets_that_of_its_stage_with_parameters_and_needs(fleet):
    item, problem = queued(fleet, params={"games": "5", "engine_mode": "policy_only"})
    stage = fleet.state.config(CONFIG).selfplay.stage
    assert (item.template, item.needs, problem) == ("selfplay", stage.needs, "")
    assert item.params == stage.params | {"games": "5", "engine": "policy_only"}
    assert item.needs.gpus == 1


def test_a_gang_without_the_inputs_of_its_stage_is_told_which_are_missing(fleet):
    _, problem = queued(fleet, "training", needs=Needs(nodes=2))
    assert "games" in problem
    assert queued(fleet, "training")[1] == "", "an external worker may run an item for one node"


def test_a_gang_gets_the_template_of_its_stage_although_a_worker_claims_its_type():
    fleet = Fleet(profile=Profile.FLEET)
    fleet.apply(ClaimWork("claim", "worker", work_types=("training",)))
    inputs = (Input("games-0", "a" * 64), Input("init", "b" * 64))
    assert queued(fleet, "training", inputs=inputs)[0].template == ""
    item, problem = queued(fleet, "training", inputs=inputs, needs=Needs(nodes=2))
    assert (item.template, problem) == (fleet.state.config(CONFIG).training.stage.template, "")


def test_an_item_with_the_template_of_a_stage_has_its_needs_and_its_own_come_first(fleet):
    item, _ = queued(fleet, template="selfplay", params={"engine": "gumbel-mcts"})
    assert item.needs.gpus == 1
    item, _ = queued(fleet, template="selfplay", needs=Needs(cpu_slots=2))
    assert item.needs == Needs(cpu_slots=2)
    item, _ = queued(fleet, "probe", template="evaluation", params={"a": "random", "b": "heuristic"})
    assert item.needs == fleet.state.config(CONFIG).gate.stage.needs
    assert queued(fleet, template="selfplay", config="")[0].needs is None


@pytest.mark.parametrize("work_type", ["training", "evaluation", "a-type-of-ones-own"])
def test_an_item_that_lacks_what_its_stage_reads_waits_for_a_worker_and_says_so(fleet, work_type):
    item, problem = queued(fleet, work_type)
    assert (item.template, problem) == ("", "")
    said = ItemWarningBuilder(fleet.state).get_item_warnings(item)
    assert explain_wait_for_external_worker(fleet.state, item) in said
    stage = fleet.state.config(CONFIG).stages.get(work_type)
    if stage is not None:
        missing = describe_missing_arguments(fleet.state, replace(item, template=stage.template, params=stage.params))
        assert missing
        assert missing in said
        assert stage.template in said


def test_an_item_without_a_config_says_what_lets_the_cluster_run_it(fleet):
    def said(work_type):
        item, _ = queued(fleet, work_type, config="")
        return ItemWarningBuilder(fleet.state).get_item_warnings(item)

    first = next(iter(fleet.state.configs()))
    assert first in said("selfplay")
    without_stage = said("export")
    assert first not in without_stage
    fleet.apply(ClaimWork("c-1", "worker", work_types=("export",)))
    assert 0 < len(said("export")) < len(without_stage), "no advice is needed once a worker claims this type"


def test_a_training_that_has_its_games_runs_on_a_node(fleet):
    assert queued(fleet, "training", inputs=(Input("games-0", "a" * 64),))[0].template == "training"


@pytest.mark.parametrize("template", ["", "selfplay"])
def test_an_item_that_is_queued_before_the_first_model_waits_for_it_and_has_it(template):
    fleet = Fleet()
    fleet.run_policies()
    new = AddWork("sp-1", "selfplay", CONFIG, template=template, params={"games": "5"})
    item = apply_work_defaults(fleet.state, new)
    assert (item.template, item.depends_on, validate_item_against_template(fleet.state, item)) == (
        "selfplay",
        (f"initial-{CONFIG}-0",),
        "",
    )
    fleet.apply(item)
    for _ in range(3):
        (answer,) = fleet.apply(apply_work_defaults(fleet.state, new))
        assert answer.value["repeat"]
        fleet.run_round()
    (model,) = fleet.state.work["sp-1"].spec.inputs
    assert (model.name, fleet.state.models[model.digest].generation) == ("model", 0)


def test_an_engine_that_needs_a_model_is_refused_while_there_is_none_and_nobody_makes_one(adopted):
    fleet, _ = adopted
    for engine in ("mcts", "nn-descent", "mixed"):
        item, problem = queued(fleet, params={"engine": engine})
        assert item.template == "engine-selfplay"
        assert all(value in problem for value in (CONFIG, "ringrift-node models"))
    fleet = Fleet()
    fleet.apply(ClaimWork("c-1", "worker-1", work_types=("selfplay",), configs=(CONFIG,)))
    assert queued(fleet, params={"engine": "mcts"}) == (
        AddWork("new", "selfplay", CONFIG, params={"engine": "mcts"}),
        "",
    )


def test_items_for_external_workers_stay_with_external_workers():
    fleet = Fleet(profile=Profile.FLEET)
    fleet.apply(ClaimWork("c-1", "worker-1", work_types=("selfplay",), configs=(CONFIG,)))
    assert queued(fleet)[0].template == ""
    assert queued(fleet, config="hex8_2p")[0].template == "selfplay"
    assert queued(fleet, "initial")[0].template == "initial"
    wait(fleet, 11)
    assert queued(fleet)[0].template == "selfplay", "the worker has not asked for ten minutes"


def test_a_worker_on_a_long_item_still_counts_as_active():
    fleet = Fleet(profile=Profile.FLEET)
    _, (grant,) = (one.value for one in fleet.apply(AddWork("mine", "selfplay"), ClaimWork("c-1", "worker-1")))
    for _ in range(11):
        wait(fleet, 1)
        fleet.apply(RenewJobs((JobProgress(grant["job"], grant["fence"]),)))
    assert queued(fleet)[0].template == ""


def test_resubmitting_an_item_is_idempotent_after_config_changes():
    fleet = Fleet(profile=Profile.FLEET)
    new = AddWork("sp-1", "selfplay", config=CONFIG, params={"games": "5"})
    fleet.apply(apply_work_defaults(fleet.state, new))
    fleet.apply(ClaimWork("c-1", "worker-1", work_types=("other", "selfplay"), configs=("hex8_2p", CONFIG)))
    (answer,) = fleet.apply(apply_work_defaults(fleet.state, new))
    assert answer.value["repeat"]


@pytest.mark.parametrize("config", [CONFIG, ""])
def test_an_item_with_other_parameters_is_another_item(config):
    fleet = Fleet(profile=Profile.FLEET)
    new = AddWork("sp-1", "selfplay", config=config, params={"games": "5"})
    fleet.apply(apply_work_defaults(fleet.state, new))
    for params in ({"games": "6"}, {"games": "5", "seed": "1"}, *([] if config else [{}])):
        (answer,) = fleet.apply(apply_work_defaults(fleet.state, replace(new, params=params)))
        assert answer.code == "conflict"


@pytest.mark.parametrize("engine", engine_modes.ENGINES)
def test_every_engine_leads_to_a_program_that_plays_it_with_model_and_gpu(adopted, engine):
    fleet, gpus = adopted
    item, problem = queued(fleet, params={"engine_mode": engine}, inputs=(Input("model", "a" * 64),))
    assert problem == ""
    program = engine_modes.identify_selfplay_program(fleet.state.template(item.template).argv)
    assert program.translate_engine_name(engine) is not None
    searches = engine not in ("random", "heuristic", "maxn", "brs")
    assert fleet.state.resource_needs(item).gpus == (1 if gpus and searches else 0)


@pytest.mark.parametrize(
    ("template", "engine", "named"),
    [
        ("gpu-selfplay", "mcts", ("random", "heuristic", "mcts", "engine-selfplay")),
        ("gpu-selfplay", "nnue-guided", ("engine-selfplay",)),
        ("selfplay-runner", "mixed", ("heuristic", "mixed", "engine-selfplay")),
        ("soak-selfplay", "gumbel_mcts", ("gumbel-selfplay",)),
        ("gumbel-selfplay", "heuristic", ("soak-selfplay",)),
        ("gpu-selfplay", "mtcs", ("mtcs", "mcts")),
    ],
)
def test_an_engine_that_a_program_does_not_play_is_refused_with_the_template_that_does(
    adopted, template, engine, named
):
    fleet, _ = adopted
    _, problem = queued(fleet, template=template, params={"engine": engine}, inputs=(Input("model", "a" * 64),))
    assert all(value in problem for value in named), problem


@pytest.mark.parametrize("at", ["stage", "later"])
def test_a_config_whose_program_does_not_play_its_engine_is_refused(adopted, at):
    fleet, _ = adopted
    config = next(iter(fleet.state.configs().values()))
    selfplay = config.selfplay
    assert describe_invalid_stage_params(fleet.state, config) == ""
    stage = replace(selfplay.stage, template="gpu-selfplay", params={"engine": "mcts" if at == "stage" else "random"})
    selfplay = replace(selfplay, stage=stage, params_by_games={1000: {"engine": "mcts"}} if at == "later" else {})
    why = describe_invalid_stage_params(fleet.state, replace(config, selfplay=selfplay))
    assert all(value in why for value in ("gpu-selfplay", "mcts", "engine-selfplay"))
    named = replace(config.selfplay, stage=replace(stage, params={"engine_mode": "random"}))
    told = describe_invalid_stage_params(fleet.state, replace(config, selfplay=named))
    assert all(value in told for value in ("engine_mode", "gpu-selfplay"))
    renamed = replace(config.selfplay, stage=replace(stage, params={"engine": "random"}))
    assert describe_invalid_stage_params(fleet.state, replace(config, selfplay=renamed)) == ""


@pytest.mark.parametrize("engine", ["maxn", "brs", "mcts", "nn-descent", "nn-minimax", "nnue-guided"])
def test_the_built_in_selfplay_refuses_what_it_does_not_play(fleet, engine):
    for template in ("", "selfplay"):
        _, problem = queued(fleet, template=template, params={"engine": engine})
        assert engine in problem
        assert "engine-selfplay" in problem


def test_the_native_engine_names_of_a_script_are_accepted(adopted):
    fleet, _ = adopted
    for template, engine in (("soak-selfplay", "descent-only"), ("gpu-selfplay", "random-only")):
        assert queued(fleet, template=template, params={"engine": engine})[1] == ""


def test_evaluations_of_a_search_have_the_needs_of_their_stage():
    fleet = Fleet(profile=Profile.FLEET)
    evaluation = AddWork("x", "search", config=CONFIG, template="selfplay")
    fleet.apply(
        StartSearch("s", (Dimension("score_scale", "0.1", "1"),), evaluation, "games"),
        BeginGeneration("s", 1, (("0.5",),), "{}"),
    )
    (command,) = (one for one in advance_parameter_searches(fleet.state) if isinstance(one, AddWork))
    assert command.needs == fleet.state.config(CONFIG).selfplay.stage.needs

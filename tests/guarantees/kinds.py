"""The columns of the table of guarantees, and the commands that queue and place an item of each kind."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, assert_never

from msgspec.structs import asdict, replace

from statemachine.commands import AttributedCommand, Command
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.sweeps import AddLines, PlaceLines, SweepLine
from statemachine.commands.work import AddWork, AddWork2, AddWork3, AddWork4, PlaceWork, RunCommand
from statemachine.jobs.shared_jobs import may_share_job
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.settings.templates import OutputRule, Template
from statemachine.state import State
from statemachine.types import Input, Needs
from tests.support.state_machine import CONFIG, change_setting

SWEEP = "grid"
#: The ID of the item under test, whatever its kind.
ITEM = "grid-1"
#: The other line of the item's shared job has a number that is higher by this much.
NEIGHBOR_OFFSET = 100
TIME_LIMIT_S = 3_600
BY_USER = RowOrigin(Creator.ADMIN, Purpose.REQUEST)
ALL_FILES = OutputRule("**/*", "report", optional=True)


class Kind(StrEnum):
    """A kind of work. A shared job has two columns, because its last line is reported unlike the others."""

    STAGE = "pipeline stage"
    RUN = "run"
    LINE = "line alone"
    FIRST_LINE = "first line of a shared job"
    LAST_LINE = "last line of a shared job"
    TEMPLATE = "template item"


SHARED_LINES = (Kind.FIRST_LINE, Kind.LAST_LINE)
LINES = (Kind.LINE, *SHARED_LINES)
COMMANDS = (Kind.RUN, *LINES)
TEMPLATE_ITEMS = (Kind.STAGE, Kind.TEMPLATE)

RUN_HAS_NO_INPUTS = (Kind.RUN, "`run` takes no input files.")
INPUTS_PREVENT_SHARING = (SHARED_LINES, "A line with inputs always runs alone.")

#: The columns of each command that creates work items. `test_table.py` compares the keys with the source.
KINDS_BY_COMMAND = {
    **dict.fromkeys((command.__name__ for command in (AddWork, AddWork2, AddWork3)), (Kind.TEMPLATE,)),
    AddWork4.__name__: TEMPLATE_ITEMS,
    "ReproduceModel": (Kind.TEMPLATE,),  # It queues the templates of a model's stages again, at a user's request.
    RunCommand.__name__: (Kind.RUN,),
    AddLines.__name__: (Kind.LINE,),
    PlaceLines.__name__: SHARED_LINES,
}


def build_request(
    kind: Kind,
    script: str = "true",
    *,
    number: int = 1,
    project: str = "",
    needs: Needs = Needs(),
    timeout_ms: int = TIME_LIMIT_S * 1000,
    inputs: tuple[Input, ...] = (),
    output: OutputRule = ALL_FILES,
    **fields: Any,
) -> list[Command]:
    """Return the commands that queue the item `grid-NUMBER`, which has one attempt and runs a Bash script."""
    name = f"{SWEEP}-{number}"
    fields |= {"needs": needs, "timeout_ms": timeout_ms}
    match kind:
        case Kind.RUN:
            assert not inputs
            return [AttributedCommand(BY_USER, RunCommand(name, ("bash", "-c", script), project=project, **fields))]
        case Kind.LINE | Kind.FIRST_LINE | Kind.LAST_LINE:
            lines = (SweepLine(number, script, inputs),)
            return [AttributedCommand(BY_USER, AddLines(SWEEP, lines, project=project, **fields))]
        case Kind.TEMPLATE:
            item = AddWork(name, SWEEP, template="script", inputs=inputs, max_attempts=1, **fields)
            return [_define_template(script, project, output), AttributedCommand(BY_USER, item)]
        case Kind.STAGE:
            item = AddWork(name, "export", CONFIG, template="script", inputs=inputs, max_attempts=1, **fields)
            origin = build_pipeline_origin(Purpose.TRAINING)
            return [_define_template(script, project, output), _define_config(needs), add_item_origin(item, origin)]
        case _:
            assert_never(kind)


def _define_template(script: str, project: str, output: OutputRule) -> Command:
    """Give a template's script the directories and variables that a command has."""
    template = Template(
        argv=("bash", "-c", script.replace("{", "{{").replace("}", "}}")),
        env={"RINGRIFT_OUT": "{out}", "RINGRIFT_PYTHON": "{python}"},
        cwd="{tree}" if project else "{out}",
        project=project,
        outputs=(output,),
    )
    return change_setting("template/script", template)


def _define_config(needs: Needs) -> Command:
    """Define the stage `export`, and allow overlapping jobs, as a new config of a project does."""
    stage = Stage(template="script")
    steps = (Step("export", replace(stage, needs=needs)),)
    config = GameConfig(initial=stage, selfplay=Selfplay(stage), training=Training(stage), gate=Gate(stage))
    return change_setting(f"config/{CONFIG}", replace(config, after_training=steps, replace_jobs=True))


def name_neighbor(name: str) -> str:
    """Return the ID of the line with which a line shares its job."""
    return f"{SWEEP}-{int(name.removeprefix(f'{SWEEP}-')) + NEIGHBOR_OFFSET}"


def build_placement(
    state: State, kind: Kind, name: str, node: str, gpus: tuple[str, ...] = (), neighbor_script: str = "true"
) -> list[Command]:
    """Return the commands that give an item a job. As in the scheduler, a line that is repeated runs alone."""
    item, incarnation = state.work[name], state.peers[node].incarnation
    if kind not in SHARED_LINES or item.grants:
        return [PlaceWork(name, node, incarnation, gpus)]
    assert may_share_job(item)
    neighbor, spec = name_neighbor(name), asdict(item.spec)
    options = {option: spec[option] for option in ("timeout_ms", "needs", "depends_on", "version")}
    line = SweepLine(int(neighbor.removeprefix(f"{SWEEP}-")), neighbor_script)
    request = AddLines(SWEEP, (line,), project=state.template(item.spec.template).project, **options)
    names = (name, neighbor) if kind is Kind.FIRST_LINE else (neighbor, name)
    return [AttributedCommand(BY_USER, request), PlaceLines(names, node, incarnation, gpus)]

"""The stages of a project, as `ringrift.toml` in its checkout names them.

    configs = ["hex8_2p"]

    [initial]                                   # makes the first model
    run = "python init.py --seed {seed} --out {out}/model.pt"
    outputs = [{ glob = "*.pt", kind = "model" }]

    [selfplay]
    run = "python play.py --model {model} --games {games} --seed {seed} --out {out}/games.jsonl"
    outputs = [{ glob = "*.jsonl", kind = "games", count = "lines", unit = "games" }]

    [training]
    run = "python train.py --games {inputs:games} --init {init} --out {out}/model.pt"
    outputs = [{ glob = "*.pt", kind = "model" }]

    [evaluation]
    run = "python match.py {a} {b} --games {games}"
    summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost, (?P<draws>[0-9]+) drawn"

    [show]                                      # optional: prints one game, to look at
    run = "python show.py {games} {number}"

    [play]                                      # optional: answers people who play against a model
    run = "python answer.py {model}"

A stage has the fields of a template, with `run` for its argv, or names a shipped `template`. `params` are those of its
items, `trial` those of a small run. Where no node has a GPU, `cpu` has more params and `template_on_cpu` another
template. Other tables are steps between selfplay and training, in their order. `[loop.selfplay]`, `[loop.training]` and
`[loop.gate]` are fields of the setting config/KEY.

    [build]                                     # each machine does this once with each version, before its first job
    run = ["python3 -m venv .venv", ".venv/bin/pip install -r requirements.txt"]
    python = ".venv/bin/python"                 # of the programs; needed where `run` does not show it
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import tomllib
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from executors.jobs import templates
from executors.text import files as text_files
from executors.text.suggestions import known_names, similar
from ringrift_cluster.protocol.decoding import decode_setting
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Needs

FILE = "ringrift.toml"
#: what every project has; tables of other names are steps
STAGES = ("initial", "selfplay", "training", "evaluation")
#: what a project may have besides, for people: a program that prints a game, and one that plays against them
SHOW, PLAY = "show", "play"
#: what a program of a stage is given beside what each program is; steps and trainings also have games or data
GIVEN: dict[str, tuple[str, ...]] = {
    "initial": (),
    "selfplay": ("games", "model", "weights"),
    "training": ("init", "games_seen", "steps", "learning_rate"),
    "evaluation": ("a", "b", "games", "groups", "participant_a", "participant_b", "engine"),
    SHOW: ("games", "number"),
    PLAY: ("model",),
}
#: what a stage must bring, or the loop would stand still
BRINGS: dict[str, dict[str, list[str]]] = {
    "initial": {"require_outputs": ["model"]},
    "selfplay": {"require_outputs": ["games"], "require_counts": ["games"]},
    "training": {"require_outputs": ["model"]},
}
#: commands that make a virtual environment, and where
_ENVIRONMENT = re.compile(r"(?:-m venv|\bvirtualenv|\buv venv|\buv sync)(?: +--?[a-z][^ ]*)*(?: +([^ ;&|-][^ ;&|]*))?")
_HERE = Path(__file__).parent
#: the shipped templates, for the scripts of a RingRift checkout
TEMPLATES = _HERE.parent / "deploy" / "templates"


class BadProject(Exception):  # noqa: N818
    """What is wrong with the file, or that there is none, in a sentence."""


class NoProject(BadProject):
    """A folder that does not exist, or in which nothing names the programs."""


def python_of(checkout: Path, given: Path | None) -> str:
    """The Python that has what a project's programs import; empty: that of each node. Raises BadProject."""
    file, _ = _described(checkout)
    # A virtual environment is known by the path of its Python, which is a link.
    places = [given.expanduser()] if given else [checkout / name / "bin/python" for name in (".venv", "venv")]
    for place in places:
        if place.is_file() and os.access(place, os.X_OK):
            return str(place.absolute())
    if given or file.parent == _HERE:
        raise BadProject(f"{places[0]} is no program; --python names the Python that has what the programs import")
    return ""


class ProjectStage(Struct, frozen=True):
    """A program of the loop; `template` is the name of its setting."""

    name: str
    template: str
    program: Template
    params: dict[str, str]
    trial: dict[str, str]


class Build(Struct, frozen=True, forbid_unknown_fields=True):
    """What each machine makes in the files of a version, before its first job."""

    run: str | tuple[str, ...] = ()
    #: as a path below the files
    python: str = ""

    @property
    def commands(self) -> tuple[str, ...]:
        return (self.run,) if isinstance(self.run, str) else self.run

    def python_made(self) -> str:
        """The Python that the programs run with; empty when the commands make none. Raises ValueError."""
        made = [found[1] or ".venv" for command in self.commands for found in _ENVIRONMENT.finditer(command)]
        python = PurePosixPath(self.python or (f"{made[-1]}/bin/python" if made else ""))
        if python.is_absolute() or ".." in python.parts:
            raise ValueError(f"[build] has the `python` {python}, which is no path below the files of the project")
        return str(python) if python.parts else ""


class Project(Struct, frozen=True):
    checkout: Path
    #: whether it is for nodes with GPUs
    gpus: bool
    configs: tuple[str, ...]
    #: in the order in which they follow each other
    stages: tuple[ProjectStage, ...]
    loop: dict[str, dict[str, Any]]
    build: Build = Build()
    #: its name in the cluster, whose selected version the programs run in; empty: they run in the checkout itself
    travels: str = ""


class _Stage(Struct, frozen=True):
    """The fields of a stage's table that are not those of a template."""

    run: str = ""
    template: str = ""
    template_on_cpu: str = ""
    params: dict[str, str | int | float] = {}
    cpu: dict[str, str | int | float] = {}
    trial: dict[str, str | int | float] = {}


class _ProjectFile(Struct, frozen=True):
    configs: tuple[str, ...] = ()
    #: by which the checkout of a known project is recognised
    files: tuple[str, ...] = ()
    loop: dict[str, dict[str, Any]] = {}
    loop_on_cpu: dict[str, dict[str, Any]] = {}
    build: Build = Build()


def find(checkout: Path, python: str, gpus: bool = False) -> Project:
    """The project in a checkout: what its own file says, else that of a known project. Raises BadProject."""
    return read(*_described(checkout), python, gpus)


def _described(checkout: Path) -> tuple[Path, Path]:
    """The file that names the programs of a checkout, and the folder in which they run. Raises BadProject."""
    if not checkout.is_dir():
        raise NoProject(f"there is no folder {checkout}")
    if (own := checkout / FILE).is_file():
        return own, checkout
    known = _HERE / FILE
    files = _table(known).get("files", ())
    for place in (checkout, checkout / "ai-service"):
        if all((place / file).is_file() for file in files):
            return known, place
    raise NoProject(
        f"{checkout} has no {FILE}, which names the programs of its stages, and is no RingRift checkout; "
        "write one as in the README, or have `ringrift-node workload adopt` ask for them in a terminal"
    )


def shipped(name: str) -> Template:
    """A shipped template. Raises BadProject."""
    path = TEMPLATES / f"{name}.json"
    if not path.is_file():
        known = ", ".join(sorted(one.stem for one in TEMPLATES.glob("*.json")))
        raise BadProject(f"no shipped template is called {name!r}; they are {known}")
    return _template(name, Raw(path.read_bytes()))


def placed(template: Template, checkout: Path, python: str) -> Template:
    """A template that runs in copies of this checkout, with this Python."""
    defaults = {**template.defaults, "python": python} if python else template.defaults
    return replace(template, tree=str(checkout), defaults=defaults)


def read(file: Path, checkout: Path, python: str, gpus: bool) -> Project:
    """Raises BadProject."""
    tables = _table(file)
    own = _ProjectFile.__struct_fields__
    programs = {name: table for name, table in tables.items() if name not in own}
    if wrong := next((name for name, table in programs.items() if not isinstance(table, dict)), ""):
        raise BadProject(f"{file} has the unknown field {wrong!r} at its top{known_names(wrong, own)}")
    if missing := next((name for name in STAGES if name not in programs), ""):
        meant = "".join(f"; [{name}] is nearly that" for name in similar(missing, programs.keys() - {*STAGES}, most=1))
        needed = ", ".join(f"[{name}]" for name in STAGES)
        raise BadProject(f"{file} has no [{missing}]{meant}. A project has {needed}")
    steps = [name for name in programs if name not in (*STAGES, SHOW, PLAY)]
    names = [*STAGES[:2], *steps, *STAGES[2:], *(name for name in (SHOW, PLAY) if name in programs)]
    try:
        head = msgspec.convert(tables, _ProjectFile)
        head.build.python_made()
        stages = [_stage(name, programs[name], checkout, python, gpus) for name in names]
        for stage in stages:
            if "run" in programs[stage.name]:
                _refuse_unfilled(stage, steps)
    except ValueError as error:
        raise BadProject(f"{file}: {error}") from error
    if not head.configs:
        raise BadProject(f'{file} names no configs; write configs = ["hex8_2p"] at its top')
    figures = head.loop if gpus else head.loop | head.loop_on_cpu
    return Project(checkout, gpus, head.configs, tuple(stages), figures, head.build)


def check(name: str, table: Mapping[str, Any], checkout: Path) -> None:
    """Raises BadProject or ValueError when this is no table of a stage."""
    _refuse_unfilled(_stage(name, table, checkout, "", gpus=False), ())


def _refuse_unfilled(stage: ProjectStage, steps: Sequence[str]) -> None:
    """Raises ValueError when a command asks for something that the loop does not give to its stage.

    Lists of inputs are empty where nothing has their name, so a program would miss them without a word.
    """
    files = "games" if not steps or stage.name == steps[0] else "data"
    known = {*GIVEN.get(stage.name, ()), *stage.params, *stage.trial, *stage.program.defaults}
    if stage.name not in GIVEN or stage.name == "training":
        known.add(files)
    asked = {*templates.parameters(stage.program), *templates.list_prefixes(stage.program)} - {*templates.BUILT_IN}
    for name in sorted(asked - known):
        if files not in known or not (files.startswith(name) or name.startswith(f"{files}-")):
            choices = known_names(name, sorted(known))
            raise ValueError(f"[{stage.name}] asks for {{{name}}}, which it is not given{choices}")


def game_config(project: Project, key: str) -> GameConfig:
    """The setting config/KEY with the stages of a project. Raises BadProject."""
    stages = {
        stage.name: {
            "template": stage.template,
            "params": stage.params,
            "needs": None if project.gpus else Needs(),
        }
        for stage in project.stages
    }
    names = [stage.name for stage in project.stages]
    between = names[names.index("selfplay") + 1 : names.index("training")]
    players = key.rpartition("_")[2].removesuffix("p")
    value: dict[str, Any] = {
        "initial": stages["initial"],
        "selfplay": {"stage": stages["selfplay"]},
        "training": {"stage": stages["training"]},
        "gate": {"stage": stages["evaluation"]},
        "players": int(players) if players.isdecimal() else 2,
        "steps": [{"name": name, "stage": stages[name]} for name in between],
    }
    value |= {name: stages[name] for name in (SHOW, PLAY) if name in stages}
    value |= {name: {**value.get(name, {}), **fields} for name, fields in project.loop.items()}
    try:
        decoded = decode_setting(f"config/{key}", msgspec.json.encode(value).decode())
    except ValueError as error:
        raise BadProject(f"[loop] of {project.checkout / FILE}: {error}") from error
    assert isinstance(decoded, GameConfig)  # the group says so
    return decoded


def mark_of(checkout: Path) -> str:
    """What tells a checkout from others that are called alike."""
    return hashlib.sha256(str(checkout).encode()).hexdigest()[:4]


def apart(found: Project, others: Collection[str], first: Path) -> Project:
    """The project with other names for the templates that other checkouts have.

    Two folders may be called alike, and the templates for RingRift have the same names in every checkout. Those of a
    later checkout are called as in the `first` one of its project.
    """

    def named(stage: ProjectStage) -> ProjectStage:
        own = stage.template == f"{found.checkout.name.lower()}-{stage.name}"
        name = f"{first.name.lower()}-{stage.name}" if own else stage.template
        return replace(stage, template=f"{name}-{mark_of(first)}" if name in others else name)

    return replace(found, stages=tuple(map(named, found.stages)))


def _table(file: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(text_files.read(file))
    except (OSError, text_files.BadText, tomllib.TOMLDecodeError, RecursionError) as error:
        twice = "; write all fields of a table in one place, under its name" if "twice" in str(error) else ""
        raise BadProject(f"{file} cannot be read: {error}{twice}") from error


def _stage(name: str, table: Mapping[str, Any], checkout: Path, python: str, gpus: bool) -> ProjectStage:
    """Raises ValueError and BadProject."""
    fields = (*_Stage.__struct_fields__, *(one for one in Template.__struct_fields__ if one not in ("argv", "tree")))
    if wrong := next((field for field in table if field not in fields), ""):
        raise ValueError(f"[{name}] has the unknown field `{wrong}`{known_names(wrong, fields)}")
    own = msgspec.convert(table, _Stage)
    if bool(own.run) == bool(own.template):
        tables = (
            "" if name in STAGES else f". It is read as a step{known_names(name, (*STAGES, 'loop', 'loop_on_cpu'))}"
        )
        raise ValueError(f"[{name}] names a program with `run`, or a shipped template with `template`{tables}")
    rest = {k: v for k, v in table.items() if k not in _Stage.__struct_fields__}
    if own.template:
        setting = own.template if gpus else own.template_on_cpu or own.template
        base = msgspec.to_builtins(shipped(setting))
        # Variables and values for parameters are added to those that the template has.
        added = {name: {**base[name], **rest[name]} for name in ("env", "defaults") if isinstance(rest.get(name), dict)}
        program = _template(setting, {**base, **rest, **added})
    else:
        try:
            words = shlex.split(own.run)
        except ValueError as error:
            raise ValueError(f"[{name}] has a `run` that is no command line: {error}") from error
        argv = ["{python}" if n == 0 and word in ("python", "python3") else word for n, word in enumerate(words)]
        setting = f"{checkout.name.lower()}-{name}"
        program = _template(setting, {"cwd": "{tree}", **BRINGS.get(name, {}), **rest, "argv": argv})
    params = own.params if gpus else own.params | own.cpu
    read = templates.parameters(program)
    for wrong in [one for one in (*params, *own.trial) if own.template and one not in read]:
        if meant := similar(wrong, read, most=1, least=0.8):
            raise ValueError(
                f"[{name}] has a parameter `{wrong}`, which its program does not read; it reads {meant[0]}"
            )
    texts = [{k: str(v) for k, v in one.items()} for one in (params, own.trial)]
    program = placed(program, checkout, python)
    if problems := templates.validate(program):
        raise ValueError(f"[{name}]: {'; '.join(problems)}")
    return ProjectStage(name, setting, program, *texts)


def _template(name: str, value: object) -> Template:
    decoded = decode_setting(f"template/{name}", msgspec.json.encode(value).decode())
    assert isinstance(decoded, Template)  # the group says so
    return decoded

"""Parses `ringrift.toml`, the file in a project directory that defines the project's pipeline stages.

The keys and their descriptions are in `manifest_tables`.
"""

from __future__ import annotations

import hashlib
import os
import re
import unicodedata
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from executors.jobs import templates
from executors.jobs.environment import PYTHON_VARIABLE
from executors.text import files as text_files
from executors.text.suggestions import find_similar_names, known_names_hint
from ringrift_cluster.errors import InvalidInputError
from ringrift_cluster.projects import model_builds, shell_commands, stage_layout
from ringrift_cluster.projects.manifest_tables import (
    STAGE_KEYS,
    TEMPLATE_KEYS,
    BuildCommands,
    ProjectFile,
    StageTomlOptions,
    convert_toml_table_to_struct,
    stringify_values,
)
from ringrift_cluster.protocol.decoding import decode_written_setting
from ringrift_cluster.protocol.unit_fields import UnitField, add_units_to_unusual_numbers, list_unit_fields, parse_units
from ringrift_cluster.protocol.work import explain_unused_gpu_memory
from statemachine.settings.codec import MAX_KEY, describe_field_conflict
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import MAX_PLAYERS, MIN_PLAYERS, NAME, Needs

FILE = "ringrift.toml"
#: The required stages, unless a project has only [evaluation]. Tables with other names are preprocessing stages.
STAGES = ("initial", "selfplay", "training", "evaluation")
#: The optional stages: `show` prints a game, and `play` lets a user play against a model.
SHOW, PLAY = "show", "play"
#: Placeholders that each stage receives in addition to the built-in ones. Preprocessing and training stages also
#: receive `games` or `data`.
STAGE_PLACEHOLDERS: dict[str, tuple[str, ...]] = {
    "initial": (),
    "selfplay": ("games", "model", templates.MODEL_TREE, "weights"),
    "training": ("init", "games_seen", "steps", "learning_rate"),
    "evaluation": (
        "a",
        "b",
        "games",
        "groups",
        "participant_a",
        "participant_b",
        "engine",
        templates.MACHINE_SPEED,
        *templates.PLAYER_TREES,
        *templates.FALLBACKS,
        templates.FIRST_OPENING,
    ),
    SHOW: ("games", "number"),
    PLAY: ("model", templates.MODEL_TREE),
}
#: The outputs that each stage must produce, without which the pipeline would stall.
REQUIRED_OUTPUTS: dict[str, dict[str, list[str]]] = {
    "initial": {"require_outputs": ["model"]},
    "selfplay": {"require_outputs": ["games"], "require_counts": ["games"]},
    "training": {"require_outputs": ["model"]},
}
_HERE = Path(__file__).parent
#: Directory of the built-in job templates, which run the scripts of a RingRift checkout.
TEMPLATES = _HERE.parent / "deploy" / "templates"


class BadProject(InvalidInputError):  # noqa: N818
    """A project or its `ringrift.toml` is missing or invalid."""


class ProjectNotFound(BadProject):
    """The project directory does not exist, or does not define any stages."""


def find_python(checkout: Path, requested: Path | None) -> str:
    """Return the project's Python interpreter, or an empty string to use each node's own. Raises BadProject."""
    file, _ = _locate_manifest(checkout)
    # Do not resolve symbolic links: a virtual environment is identified by the path of its `python` link.
    candidates = [checkout / name / "bin/python" for name in (".venv", "venv")]
    if requested:
        candidates = [requested.expanduser()]
    for candidate in candidates:
        if candidate.is_file() and os.access(candidate, os.X_OK):
            return str(candidate.absolute())
    if requested or file.parent == _HERE:
        raise BadProject(
            f"{candidates[0]} is not an executable file; use --python to specify an interpreter that has the project's "
            "dependencies"
        )
    return ""


class ProjectStage(Struct, frozen=True):
    """A pipeline stage of a project. `template` is the name under which its job template is stored."""

    name: str
    template: str
    program: Template
    params: dict[str, str]
    trial: dict[str, str]
    #: The UUIDs of this machine's GPUs that the stage's trial runs use.
    trial_gpus: tuple[str, ...] = ()
    #: The built-in template that the stage runs, or empty if it has its own command.
    builtin_template: str = ""
    #: If false, `projects add` chooses the template's `stop_target`. See `stop_targets`.
    declares_stop_target: bool = False


class Project(Struct, frozen=True):
    checkout: Path
    #: If false, the stages' GPU requirements are removed, and the CPU variants in `ringrift.toml` apply.
    gpus: bool
    configs: tuple[str, ...]
    #: The stages in pipeline order.
    stages: tuple[ProjectStage, ...]
    loop: dict[str, dict[str, Any]]
    build: BuildCommands = BuildCommands()
    #: The project's name in the cluster, whose selected code version the jobs run; empty if jobs run in place.
    cluster_project_name: str = ""
    #: Builds the engine with a model. Set only for a code version that was unpacked and built on this machine.
    model_builder: model_builds.LocalModelBuilder | None = None
    #: Whether only `--no-gpus` may remove the GPU requirements. See `_requires_gpus`.
    requires_gpus: bool = False

    def get_stage_needs(self, stage: ProjectStage) -> Needs:
        """Return the requirements with which a stage runs."""
        declared = stage.program.needs or Needs()
        return declared if self.gpus or not declared.gpus else replace(declared, gpus=0, vram_bytes=0)

    @property
    def evaluation_only(self) -> bool:
        """Whether the project has no training pipeline, and only plays tests and tournaments."""
        return self.stages[0].name == "evaluation"


def load_project(checkout: Path, python: str, gpus: bool = False) -> Project:
    """Load a project from its `ringrift.toml`, or from the built-in one for a RingRift checkout. Raises BadProject."""
    return parse_project_file(*_locate_manifest(checkout), python, gpus)


def find_enclosing_project(directory: Path) -> Path:
    """Return the project directory that contains `directory`, or `directory` itself if there is none."""
    if not directory.is_dir():
        return directory
    for candidate in (directory, *directory.resolve().parents):
        with suppress(ProjectNotFound):
            _locate_manifest(candidate)
            return candidate
    return directory


def _locate_manifest(checkout: Path) -> tuple[Path, Path]:
    """Return the project's `ringrift.toml` and the directory in which its commands run. Raises BadProject."""
    if checkout.is_file():
        raise ProjectNotFound(f"{checkout} is a file; specify the project's directory or its {FILE}")
    if not checkout.is_dir():
        raise ProjectNotFound(f"the directory {checkout} does not exist")
    if (project_file := checkout / FILE).is_file():
        return project_file, checkout
    builtin_file = _HERE / FILE
    files = read_manifest_tables(builtin_file).get("files", ())
    for directory in (checkout, checkout / "ai-service"):
        if all((directory / file).is_file() for file in files):
            return builtin_file, directory
    raise ProjectNotFound(
        f"{checkout} has no {FILE} to define its stages, and is not a RingRift checkout; create the file by running "
        "`ringrift-node projects add` in a terminal, or start from the example that `ringrift-node init DIR` creates"
    )


def load_builtin_template(name: str) -> Template:
    """Load a built-in job template. Raises BadProject."""
    path = TEMPLATES / f"{name}.json"
    if not path.is_file():
        available = ", ".join(sorted(file.stem for file in TEMPLATES.glob("*.json")))
        raise BadProject(f"unknown built-in template {name!r}; available templates: {available}")
    return msgspec.json.decode(path.read_bytes(), type=Template)


def bind_template_to_checkout(template: Template, checkout: Path, python: str) -> Template:
    """Return the template, changed to run in copies of the given checkout with the given interpreter."""
    defaults = {**template.defaults, "python": python} if python else template.defaults
    return replace(template, tree=str(checkout), defaults=defaults)


def parse_project_file(file: Path, checkout: Path, python: str, gpus: bool) -> Project:
    """Parse and validate a project's `ringrift.toml`. Raises BadProject."""
    tables = read_manifest_tables(file)
    top_level_fields = ProjectFile.__struct_fields__
    programs = {name: table for name, table in tables.items() if name not in top_level_fields}
    if unknown_field := next((name for name, table in programs.items() if not isinstance(table, dict)), ""):
        raise BadProject(
            f"{file} has an unknown top-level field {unknown_field!r}"
            f"{known_names_hint(unknown_field, top_level_fields)}"
        )
    evaluation_only = programs.keys() - {SHOW} == {"evaluation"}
    if not evaluation_only and (missing := next((name for name in STAGES if name not in programs), "")):
        close_names = find_similar_names(missing, programs.keys() - {*STAGES}, most=1)
        suggestion = "".join(f" ([{name}] may be a misspelling of it)" for name in close_names)
        needed = ", ".join(f"[{name}]" for name in STAGES)
        raise BadProject(
            f"{file} has no [{missing}] section{suggestion}. Required sections: {needed}, or [evaluation] alone"
        )
    try:
        later = stage_layout.sort_post_training_stages(programs, (*STAGES, SHOW, PLAY))
        steps = [name for name in programs if name not in (*STAGES, SHOW, PLAY, *later)]
        names = [*STAGES[:2], *steps, "training", *later, "evaluation", SHOW, PLAY]
        names = [name for name in names if name in programs]
        programs = {name: stage_layout.expand_stage_shorthand(name, programs[name], later) for name in names}
        project_file = convert_toml_table_to_struct(tables, ProjectFile, "")
        shell_commands.prepare_build_commands(project_file.build)
        built_python = shell_commands.find_built_interpreter_path(project_file.build)
        stages = [_build_stage_from_toml_table(name, programs[name], checkout, python, gpus) for name in names]
        for stage in stages:
            if "run" in programs[stage.name]:
                chain = {other.name: other.program for other in stages}
                _reject_unavailable_placeholders(stage, *stage_layout.find_stage_input_placeholders(stage.name, chain))
        model_builds.validate_model_placeholders(
            {stage.name: stage.program for stage in stages},
            has_model_build=bool(shell_commands.prepare_model_build_commands(project_file.build)),
        )
    except ValueError as error:
        raise BadProject(f"{file}: {error}") from error
    if not project_file.configs:
        raise BadProject(f'{file} lists no configs; add a line such as configs = ["othello"] at the top')
    if python or built_python:
        stages = [_activate_python_environment(stage) if "run" in programs[stage.name] else stage for stage in stages]
    loop_settings = project_file.loop if gpus else project_file.loop | project_file.loop_on_cpu
    if evaluation_only and (unused := sorted(loop_settings.keys() & {"selfplay", "training"})):
        raise BadProject(f"{file} sets [loop.{unused[0]}], but has no [{unused[0]}] section; remove it")
    project = Project(checkout, gpus, project_file.configs, tuple(stages), loop_settings, project_file.build)
    return replace(project, requires_gpus=_requires_gpus(stages, programs, project_file))


def _requires_gpus(stages: Sequence[ProjectStage], tables: Mapping[str, Mapping[str, Any]], file: ProjectFile) -> bool:
    """Return whether a stage declares GPUs itself, or gets them from its template in a file without CPU variants."""
    has_cpu_variants = file.loop_on_cpu or any(table.keys() & {"cpu", "template_on_cpu"} for table in tables.values())
    gpu_stages = [stage.name for stage in stages if stage.program.needs and stage.program.needs.gpus]
    return any("needs" in tables[name] or not has_cpu_variants for name in gpu_stages)


def read_build_commands(checkout: Path) -> BuildCommands:
    """Return the [build] table of a checkout's `ringrift.toml`, whatever its stages are. Raises BadProject."""
    try:
        build = convert_toml_table_to_struct(
            read_manifest_tables(checkout / FILE).get("build", {}), BuildCommands, "build"
        )
        shell_commands.prepare_build_commands(build)
        shell_commands.prepare_model_build_commands(build)
        shell_commands.find_built_interpreter_path(build)
    except ValueError as error:
        raise BadProject(f"{FILE}: {error}") from error
    return build


def read_durations(checkout: Path) -> list[UnitField]:
    """Return the durations that a project's own `ringrift.toml` sets. Raises BadProject."""
    if not (checkout / FILE).is_file():
        return []
    unit_fields = []
    for name, table in read_manifest_tables(checkout / FILE).items():
        kind = GameConfig if name in ("loop", "loop_on_cpu") else Template
        try:
            unit_fields += list_unit_fields(parse_units(table, kind, name), kind, name)
        except ValueError as error:
            raise BadProject(f"{FILE}: {error}") from error
    return [entry for entry in unit_fields if entry.value and entry.quantity.dimension == "duration"]


def _activate_python_environment(stage: ProjectStage) -> ProjectStage:
    """Return the stage, changed to run as if the environment of the project's interpreter were activated."""
    return replace(stage, program=replace(stage.program, env={PYTHON_VARIABLE: "{python}", **stage.program.env}))


def validate_stage_table(name: str, table: Mapping[str, Any], checkout: Path) -> None:
    """Validate a stage's table. Raises BadProject or ValueError."""
    stage = _build_stage_from_toml_table(name, table, checkout, "", gpus=False)
    own = {"state"} if stage.program.state else set()
    _reject_unavailable_placeholders(stage, "games" if name == "training" else "", own)


def _reject_unavailable_placeholders(stage: ProjectStage, input_name: str, provided: Collection[str]) -> None:
    """Raise ValueError if a command uses a placeholder that the pipeline does not provide to its stage.

    An input list with an unknown name expands to an empty list, so the command would silently receive no inputs.
    """
    available = {*STAGE_PLACEHOLDERS.get(stage.name, ()), *stage.params, *stage.trial, *stage.program.defaults}
    available |= {*provided, *filter(None, [input_name])}
    placeholders = {
        *templates.used_parameter_names(stage.program),
        *templates.list_input_placeholder_prefixes(stage.program),
    }
    placeholders -= {*templates.BUILT_IN, *templates.LAUNCHER, templates.CACHE}
    for name in sorted(placeholders - available):
        selects_input_files = input_name.startswith(name) or name.startswith(f"{input_name}-")
        if input_name not in available or not selects_input_files:
            choices = known_names_hint(name, sorted(available))
            raise ValueError(f"[{stage.name}] uses {{{name}}}, which is not available in this stage{choices}")


def build_game_config(project: Project, key: str) -> GameConfig:
    """Build the config/KEY setting from a project's stages. Raises BadProject."""
    if not re.fullmatch(NAME, key) or len(key) > MAX_KEY:
        raise BadProject(
            f"invalid config name {key!r}; use at most {MAX_KEY} letters, digits, - and _, as in connect-four"
        )
    players = int(templates.parse_config_key(key).get("players", "2"))
    if not MIN_PLAYERS <= players <= MAX_PLAYERS:
        raise BadProject(
            f"invalid config name {key!r}: its suffix sets the number of players to {players}, but a game must have "
            f"{MIN_PLAYERS} to {MAX_PLAYERS} players; correct or remove the suffix"
        )
    stages: dict[str, dict[str, Any]] = {}
    for stage in project.stages:
        stages[stage.name] = {"template": stage.template, "params": stage.params}
        # Without `needs`, the template's requirements apply, so they follow ringrift.toml even in a changed config.
        # A bundled stage passes its `needs` to items that select another bundled template, which may request GPUs.
        needs = project.get_stage_needs(stage)
        if not project.gpus and (stage.builtin_template or needs != (stage.program.needs or Needs())):
            stages[stage.name]["needs"] = add_units_to_unusual_numbers(needs, Needs)
    if project.evaluation_only:
        # The setting requires the other stages, but never runs them.
        stages = dict.fromkeys(STAGES, stages["evaluation"]) | stages
    names = [*stages]
    preprocessing = names[names.index("selfplay") + 1 : names.index("training")]
    later = names[names.index("training") + 1 : names.index("evaluation")]
    value: dict[str, Any] = {
        "initial": stages["initial"],
        "selfplay": {"stage": stages["selfplay"]},
        "training": {"stage": stages["training"]},
        "gate": {"stage": stages["evaluation"]},
        "players": players,
        "steps": [{"name": name, "stage": stages[name]} for name in preprocessing],
        "after_training": [{"name": name, "stage": stages[name]} for name in later],
    }
    if project.evaluation_only:
        value |= {"enabled": False, "evaluation_only": True}
        value["gate"] |= {"baselines": (), "baseline_games": 0, "harness": "evaluation"}
    value |= {name: stages[name] for name in (SHOW, PLAY) if name in stages}
    value |= {name: {**value.get(name, {}), **fields} for name, fields in project.loop.items()}
    try:
        config = convert_toml_table_to_struct(msgspec.to_builtins(value), GameConfig, "loop")
        decode_written_setting(f"config/{key}", msgspec.json.encode(value).decode())
    except ValueError as error:
        raise BadProject(f"invalid [loop] in {project.checkout / FILE}: {error}") from error
    return config


def derive_project_name(checkout: Path) -> str:
    """Derive a valid name from a checkout's directory, such as `my-engine` from `My Engine`."""
    letters = unicodedata.normalize("NFKD", checkout.name.lower())
    unaccented = "".join(letter for letter in letters if not unicodedata.combining(letter))
    if re.fullmatch(NAME, unaccented):
        return unaccented
    return "-".join(re.findall(r"[a-z0-9]+", unaccented)) or "project"


def _build_template_name(checkout: Path, stage: str, suffix: str = "") -> str:
    """Return the name of a stage's job template. The directory name is shortened if the name would be too long."""
    ending = f"-{stage}{suffix}"
    return derive_project_name(checkout)[: max(1, MAX_KEY - len(ending))] + ending


def hash_checkout_path(checkout: Path) -> str:
    """Return a short hash of a checkout's path, which distinguishes checkouts with the same directory name."""
    return hashlib.sha256(str(checkout).encode()).hexdigest()[:4]


def make_template_names_unique(project: Project, others: Collection[str], first: Path) -> Project:
    """Return the project with its templates renamed to avoid the names in `others`, which other checkouts use.

    Names can collide because two directories may have the same name, and because the RingRift templates have the same
    names in every checkout. A later checkout of a project uses the template names of the `first` checkout.
    """

    def rename_template(stage: ProjectStage) -> ProjectStage:
        suffix = f"-{hash_checkout_path(first)}"
        if stage.template != _build_template_name(project.checkout, stage.name):
            return replace(stage, template=stage.template + suffix) if stage.template in others else stage
        name = _build_template_name(first, stage.name)
        return replace(stage, template=_build_template_name(first, stage.name, suffix) if name in others else name)

    return replace(project, stages=tuple(map(rename_template, project.stages)))


def read_manifest_tables(file: Path) -> dict[str, Any]:
    try:
        return text_files.parse_toml(text_files.read(file))
    except (OSError, text_files.InvalidTextError) as error:
        raise BadProject(f"cannot read {file}: {error}") from error


def _build_stage_job_template(name: str, table: Mapping[str, Any], fields: StageTomlOptions, builtin: str) -> Template:
    """Build a stage's job template from its command, or from the built-in template `builtin`. Raises ValueError."""
    if builtin:
        base = msgspec.to_builtins(load_builtin_template(builtin), str_keys=True)
    else:
        try:
            argv = shell_commands.build_stage_argv(fields.run, shell=fields.shell)
        except ValueError as error:
            raise ValueError(f"[{name}] has an invalid `run`: {error}") from error
        base = {"cwd": "{tree}", "env": {}, "defaults": {}, **REQUIRED_OUTPUTS.get(name, {}), "argv": argv}
    merged = {
        "env": base["env"] | stringify_values(fields.env),
        "defaults": base["defaults"] | stringify_values(fields.defaults),
    }
    template = convert_toml_table_to_struct(
        base | {key: table[key] for key in TEMPLATE_KEYS if key in table} | merged, Template, name
    )
    if conflict := describe_field_conflict(template) or explain_unused_gpu_memory(template.needs):
        raise ValueError(f"[{name}]: {conflict}")
    for rule in template.outputs:
        if placeholder := re.search(r"\{\w+\}", rule.glob):
            raise ValueError(
                f"[{name}] has the output pattern {rule.glob!r}, but patterns are relative to {{out}} and cannot "
                f"contain a placeholder such as {placeholder[0]}; write a pattern such as '*.jsonl'"
            )
    return template


def _reject_misspelled_params(stage_name: str, program: Template, param_names: Collection[str]) -> None:
    """Raise ValueError if the template does not use a parameter, but uses one with a similar name."""
    used_params = templates.used_parameter_names(program)
    for name in param_names:
        if name in used_params:
            continue
        if suggestions := find_similar_names(name, used_params, most=1, least=0.8):
            raise ValueError(
                f"[{stage_name}] sets the parameter `{name}`, which its command does not use; "
                f"did you mean {suggestions[0]}?"
            )


def _build_stage_from_toml_table(
    name: str, table: Mapping[str, Any], checkout: Path, python: str, gpus: bool
) -> ProjectStage:
    """Build a stage from its table in `ringrift.toml`. Raises ValueError or BadProject."""
    if unknown_name := next((key for key in table if key not in STAGE_KEYS), ""):
        raise ValueError(f"[{name}] has an unknown field `{unknown_name}`{known_names_hint(unknown_name, STAGE_KEYS)}")
    stage_fields = convert_toml_table_to_struct(table, StageTomlOptions, name)
    if bool(stage_fields.run) == bool(stage_fields.template):
        choices = known_names_hint(name, (*STAGES, "build", "loop", "loop_on_cpu"))
        hint = "" if name in STAGES else f". This section is read as a preprocessing stage{choices}"
        raise ValueError(f"[{name}] must set exactly one of `run` (a command) and `template` (a built-in one){hint}")
    if not re.fullmatch(NAME, name) or len(name) > MAX_KEY - 2:
        raise ValueError(f"[{name}] is not a valid stage name; use at most {MAX_KEY - 2} letters, digits, - and _")
    for key, needed in (("shell", "run"), ("template_on_cpu", "template")):
        if table.get(key) and needed not in table:
            raise ValueError(f"[{name}] sets `{key}`, which applies only to a stage with `{needed}`")
    builtin = stage_fields.template
    if not gpus and stage_fields.template_on_cpu:
        builtin = stage_fields.template_on_cpu
    program = _build_stage_job_template(name, table, stage_fields, builtin)
    params = stage_fields.params if gpus else stage_fields.params | stage_fields.cpu
    if stage_fields.template:
        _reject_misspelled_params(name, program, (*params, *stage_fields.trial))
    program = stage_layout.enable_training_state_if_used(
        name, bind_template_to_checkout(program, checkout, python), params
    )
    if problems := templates.find_template_errors(program):
        raise ValueError(f"[{name}]: {'; '.join(problems)}")
    return ProjectStage(
        name,
        builtin or _build_template_name(checkout, name),
        program,
        stringify_values(params),
        stringify_values(stage_fields.trial),
        builtin_template=builtin,
        declares_stop_target="stop_target" in table,
    )

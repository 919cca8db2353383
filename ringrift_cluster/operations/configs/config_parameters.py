"""Lists the values of a config that can be set, and finds the one that a short name such as `epochs` means."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from executors.engines.learner_parameters import PROGRAMS, Parameter, find_declared_parameters, find_program
from executors.jobs import templates
from executors.jobs.placeholder_roles import NODE_CODE
from executors.text.suggestions import find_similar_names
from ringrift_cluster.controllers.work_items import get_params_scheduled_at_game_count
from ringrift_cluster.protocol.configs import (
    LIMIT_NAMES,
    match_parameter_paths,
    normalize_parameter_name,
    prefer_selfplay_parameter,
)
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.setting_fields import PARAMS, find_parent_object, list_stage_paths
from ringrift_cluster.protocol.unit_fields import format_setting_units
from statemachine.errors import Code
from statemachine.settings import codec as settings_codec
from statemachine.settings.branches import STEPS, flatten_config
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.state import State
from statemachine.types import Needs

#: Parameters that the pipeline sets for each work item, so that a stage's own value would have no effect.
_ITEM_PARAMETERS = frozenset({"seed", "games_seen", "positions_seen"})
_MATCH_PARAMETERS = frozenset({"games", "groups", "participant_a", "participant_b", "a", "b"})
_ITEM_PARAMETERS_BY_STAGE = {"selfplay": frozenset({"games"}), "evaluation": _MATCH_PARAMETERS}
#: Fields that define what a config is. Its existing models and games would not fit another value.
_FIXED_FIELDS = frozenset({"players", "evaluation_only"})
#: Parts of a path that a short name leaves out.
_STRUCTURE = frozenset({"stage", PARAMS, "needs", "steps", "after_training"})


def format_value(value: Any) -> str:
    """Format a value as it can be typed."""
    if isinstance(value, list) and value:
        return ",".join(value)
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def is_job_parameter(path: str) -> bool:
    return path.split(".")[-2:-1] == [PARAMS]


def compute_scheduled_values(state: State, key: str, config: GameConfig) -> dict[str, str]:
    """Return the parameters that a schedule overrides at the config's number of games, by field path."""
    totals = state.totals.get(key)
    games = totals.champion_game_count if totals else 0
    values = {}
    if step_rate := config.training.steps_per_thousand_games:
        # A run gets more steps if more than `games_between` games have accumulated by its start.
        values[STEPS] = str(max(1, config.training.games_between * step_rate // 1_000))
    for name, rules in (("selfplay", config.selfplay), ("training", config.training)):
        params = get_params_scheduled_at_game_count(rules.params_by_games, games)
        values |= {f"{name}.stage.{PARAMS}.{parameter}": value for parameter, value in params.items()}
    return values


def list_changed_requirements(state: State, config: GameConfig) -> set[str]:
    """Return the paths of the stages' requirements that differ from those of their templates."""
    stage_paths = list_stage_paths(config)
    paths: set[str] = set()
    for name, stage in config.stages.items():
        template = state.template(stage.template)
        inherited_needs = (template.needs if template else None) or Needs()
        for field, amount in msgspec.structs.asdict(state.resource_needs(stage)).items():
            if amount != getattr(inherited_needs, field):
                paths.add(f"{stage_paths[name]}.needs.{field}")
    return paths


class ConfigParameters:
    """The values of one config by field path, including those that its stages inherit from their templates."""

    def __init__(self, state: State, config: GameConfig) -> None:
        data = msgspec.json.decode(settings_codec.encode_all_fields(config))
        #: Parameters that a template reads, but that have no value.
        self._unset_paths: list[str] = []
        #: The declared parameters of the stages that run a built-in program, by field path.
        self._declarations: dict[str, Parameter] = {}
        #: For each parameter of a built-in program that a template does not pass on, advice on how to add it.
        self._advice_by_missing_path: dict[str, str] = {}
        unused_prefixes: tuple[str, ...] = ("initial.", "selfplay.", "training.") if config.evaluation_only else ()
        stage_paths = list_stage_paths(config)
        for name, stage in config.stages.items():
            self._add_inherited_values(state, data, name, stage, stage_paths[name])
        self.values = {
            path: value
            for path, value in flatten_config(data).items()
            if value is not None and path not in _FIXED_FIELDS and not path.startswith(unused_prefixes)
        }
        displayed_values = flatten_config(format_setting_units("config", data))
        self.texts = {path: format_value(displayed_values[path]) for path in self.values}
        self._paths_by_last_name: dict[str, list[str]] = {}
        # `replace_jobs` has no value while the programs determine its default, but it can always be set.
        for path in dict.fromkeys((*self.values, *self._unset_paths, "replace_jobs")):
            # An entry of a schedule needs its full path, so that the short name means the parameter itself.
            if ".params_by_games." not in path:
                self._paths_by_last_name.setdefault(normalize_parameter_name(path).rpartition(".")[2], []).append(path)

    def _add_inherited_values(self, state: State, data: dict[str, Any], name: str, stage: Stage, path: str) -> None:
        stage_data = find_parent_object(data, f"{path}.template")
        assert stage_data is not None
        template = state.template(stage.template)
        used_names = templates.used_parameter_names(template) if template else set()
        defaults = template.defaults if template else {}
        declarations = find_declared_parameters(template.argv) if template else {}
        self._declarations |= {f"{path}.{PARAMS}.{key}": entry for key, entry in declarations.items()}
        reserved_names = _ITEM_PARAMETERS | _ITEM_PARAMETERS_BY_STAGE.get(name, frozenset())
        program = find_program(template.argv) if template else ""
        for parameter in PROGRAMS.get(program, ()):
            if parameter.name not in declarations and parameter.name not in reserved_names:
                self._advice_by_missing_path[f"{path}.{PARAMS}.{parameter.name}"] = (
                    f"the template {stage.template} does not pass it to its program; add `{parameter.option} "
                    f"{{{parameter.name}}}` to the argv of the setting template/{stage.template}, and a default"
                )
        inherited = {key: value for key, value in defaults.items() if key in used_names and key not in NODE_CODE}
        params = inherited | stage.params
        stage_data[PARAMS] = {key: value for key, value in params.items() if key not in reserved_names}
        stage_data["needs"] = msgspec.json.decode(
            msgspec.json.encode(msgspec.structs.asdict(state.resource_needs(stage)))
        )
        if name == "training":
            # Only a schedule gives these a value.
            scheduled_names = used_names & {"steps", "learning_rate"}
            self._unset_paths += [f"{path}.{PARAMS}.{key}" for key in sorted(scheduled_names - params.keys())]

    def is_unset(self, path: str) -> bool:
        """Return whether a template reads this parameter, although only a schedule can give it a value."""
        return path in self._unset_paths

    def find_declaration(self, path: str) -> Parameter | None:
        """Return the declaration of a built-in program's parameter, which may be an entry of a schedule."""
        part, is_scheduled, _ = path.partition(".params_by_games.")
        return self._declarations.get(f"{part}.stage.{PARAMS}.{path.rpartition('.')[2]}" if is_scheduled else path)

    def find_path(self, name: str) -> str | None:
        """Return the path that a name means, or None if there is not exactly one."""
        matches = prefer_selfplay_parameter(self._find_matches(name), self._declarations)
        return matches[0] if len(matches) == 1 else None

    def _find_matches(self, name: str) -> list[str]:
        """Return the paths that a name can mean."""
        if name in self.values:
            return [name]
        last_name = normalize_parameter_name(name).rpartition(".")[2]
        return match_parameter_paths(name, self._paths_by_last_name.get(last_name, ()))

    def find_shortest_name(self, path: str) -> str:
        return next(name for name in _iter_names(path) if name == path or self._find_matches(name) == [path])

    def resolve_name(self, key: str, name: str) -> str:
        """Return the path that a name means. Raises Problem with the candidates if there is not exactly one."""
        if path := self.find_path(name):
            return path
        if matches := self._find_matches(name):
            candidates = ", ".join(map(self.find_shortest_name, matches))
            raise Problem(Code.INVALID, f"{name!r} is ambiguous in {key}; specify one of {candidates}")
        if missing_paths := match_parameter_paths(name, self._advice_by_missing_path):
            advice = self._advice_by_missing_path[missing_paths[0]]
            raise Problem(Code.INVALID, f"{key} has no parameter {name!r} that can be set, because {advice}")
        raise Problem(
            Code.INVALID,
            f"{key} has no parameter {name!r} that can be set{self._suggest_names(name)}; "
            f"`ringrift-node configs show {key} -o wide` lists all parameters",
        )

    def _suggest_names(self, name: str) -> str:
        last_name = normalize_parameter_name(name).rpartition(".")[2]
        known_names = [*self._paths_by_last_name, *LIMIT_NAMES.values()]
        similar_names = [known for known in known_names if len(last_name) > 3 and known.startswith(last_name)]
        similar_names += find_similar_names(last_name, known_names)
        paths = [
            path for known in dict.fromkeys(similar_names) for path in self._paths_by_last_name.get(known, [known])
        ]
        if paths:
            return f"; closest matches: {', '.join(map(self.find_shortest_name, paths[:6]))}"
        job_parameters = [self.find_shortest_name(path) for path in self.values if is_job_parameter(path)]
        return f"; the parameters of its programs are {', '.join(job_parameters)}" if job_parameters else ""


def _iter_names(path: str) -> Iterator[str]:
    """Yield the names that could identify a path, shortest first."""
    *parents, last_name = path.split(".")
    yield last_name
    yield ".".join([*(part for part in parents if part not in _STRUCTURE), last_name])
    yield ".".join([*(part for part in parents if part != "stage"), last_name])
    yield path

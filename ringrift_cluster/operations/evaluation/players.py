"""Converts between full player names and the short names that users type: `champion`, `g12`, a sha256 prefix, `random`.

The name of an experiment branch refers to its champion, `slow/g12` to generation 12 of the branch `slow`, and
`othello/g12` to generation 12 of the config `othello`.

A suffix after `@` selects the engine, as in `g12@gumbel-mcts:64` or `g12@version:1a2b3c4`. Otherwise, a model uses the
engine of the config's gating tests, or the current code version if its opponent specifies `@version`. A code version
(`git:1a2b3c4` or `current`) is a player by itself, or follows a model as in `g12@git:1a2b3c4`. The cluster state stores
only full names: a sha256 with its engine or code version, a code version, or a baseline. In tests and tournaments,
options may follow any player, as in `current,Hash=64`.
"""

from __future__ import annotations

import re
import string
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from itertools import islice

from executors.engines import player_options, version_players
from executors.engines.names import BASELINES, parse_engine
from executors.engines.version_players import BUILD, GIT, extract_version_digest_prefix
from executors.text.suggestions import find_similar_names
from ringrift_cluster.config.settings_profiles import runs_builtin_program
from ringrift_cluster.operations.evaluation import player_inputs
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.operations.projects import versions
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.errors import Code
from statemachine.models.registry import participant_model_digest
from statemachine.schema.models import Derivation
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersion
from statemachine.state import State
from statemachine.types import HEX, is_valid_id
from statemachine.work.project_versions import find_project_version_of_job, version_for_new_job

#: Minimum length of a sha256 prefix that identifies a model.
MIN_DIGITS = 6
CHAMPION = "champion"
#: The player that is the selected code version.
CURRENT = "current"
MODEL_NAME_HINT = (
    f"Specify a model as champion, a generation such as g12, or at least {MIN_DIGITS} leading digits of its sha256"
)
GENERATION = re.compile(r"g([0-9]{1,9})")
_GENERATIONS = re.compile(r"g([0-9]{1,9})-g([0-9]{1,9})((?:@.*)?)")
#: Number of recent models that are considered as suggestions for an unknown name.
MAX_SUGGESTED = 200


class PlayerNameResolver:
    """Resolves the player names of one game config. It caches parts of the state, so create one per request."""

    def __init__(self, state: State, key: str) -> None:
        self._state = state
        self._key = key
        self._config = state.config(key)
        #: The options of the players that have been resolved, by full name.
        self.options: dict[str, dict[str, str]] = {}
        self._models = state.index.models.get(key, ())

    def resolve_player_names(self, words: Iterable[str]) -> list[str]:
        """Resolve names to full player names. Raises Problem if a name is invalid.

        A range such as `g5-g12` expands to the generations in that range whose model files are still stored.
        """
        players: list[str] = []
        for word in words:
            try:
                name, options = player_options.parse_player(word)
            except ValueError as error:
                raise Problem(Code.INVALID, f"player {word[:200]!r}: {error}") from None
            if (span := _GENERATIONS.fullmatch(name)) is None:
                player = self._resolve_code_version_player(name) or self._resolve_player_name(name)
                players.append(self._append_options_to_player_name(player, options, word))
                continue
            first, last = int(span[1]), int(span[2])
            known = self._state.index.generations.get(self._key, ())
            stored_generations = (n for n in known if self._find_generation(self._key, n) in self._state.artifacts)
            generations = sorted(
                (n for n in stored_generations if min(first, last) <= n <= max(first, last)), reverse=first > last
            )
            if not generations:
                raise Problem(Code.NOT_FOUND, f"{self._key} has no stored model in the generation range {word!r}")
            players += [
                self._append_options_to_player_name(self._resolve_player_name(f"g{n}{span[3]}"), options, word)
                for n in generations
            ]
        return (
            self._pin_models_to_current_code_version(players)
            if any(map(extract_version_digest_prefix, players))
            else players
        )

    def _append_options_to_player_name(self, player: str, options: dict[str, str], word: str) -> str:
        """Return the full name of a player with options. Raises Problem if the program would not receive them."""
        if not options:
            return player
        player_inputs.require_template_placeholders(
            self._state, self.require_config(), player_inputs.OPTIONS, word, "its options"
        )
        full_name = player_options.format_player_with_options(player, options)
        self.options[full_name] = options
        return full_name

    def _resolve_code_version_player(self, name: str) -> str:
        """Return the full name of a player that is a code version, or "" for any other player. Raises Problem."""
        config = self.require_config()
        if self._state.template(config.gate.stage.template) is None or not _is_code_version_name(name):
            return ""
        if not self._plays_code_versions():
            if not config.evaluation_only:
                return ""  # A training project may implement baselines with such names.
            if name == CURRENT:
                return name
        version = self._resolve_code_version(name, name)
        if version.model_build and not version.build:
            raise Problem(
                Code.INVALID,
                f"invalid player {name!r}: version {version.title} builds its engine only with a model; "
                f"name one, as in {CHAMPION}@{GIT}REF",
            )
        return version_players.format_code_version_player_name(version.digest)

    def _resolve_model_with_code_version(self, digest: str, version_name: str, word: str) -> str:
        """Return the full name of a model that plays with a code version, as in `g12@git:patch`. Raises Problem."""
        version = self._resolve_code_version(version_name, word)
        player_inputs.require_model_is_received(self._state, self.require_config(), version, word)
        return f"{digest}@{version_players.format_code_version_player_name(version.digest)}"

    def _resolve_code_version(self, version_name: str, word: str) -> ProjectVersion:
        """Return the code version, such as `current` or `git:COMMIT`, that the player `word` names. Raises Problem."""
        config = self.require_config()
        player_inputs.require_template_placeholders(
            self._state, config, player_inputs.VERSION, word, "its code version"
        )
        template = self._state.template(config.gate.stage.template)
        selected = self._find_selected_version()
        if template is None or selected is None:
            raise Problem(Code.INVALID, f"{self._key} has no code versions; register its project without --in-place")
        if version_name == CURRENT:
            return selected
        try:
            return versions.resolve_code_version(self._state, version_name.partition(":")[2], template.project)[1]
        except Problem as problem:
            advice = "to upload a branch, tag or commit, run the command in a checkout that has it"
            raise Problem(problem.code, f"player {word!r}: {problem}; {advice}") from None

    def _find_selected_version(self) -> ProjectVersion | None:
        """Return the code version that a new evaluation of this config runs, if it has one."""
        template = self._state.template(self.require_config().gate.stage.template)
        return find_project_version_of_job(self._state, template, version_for_new_job(self._state, template, self._key))

    def _plays_code_versions(self) -> bool:
        """Return whether the evaluation command receives the built directory of each player's code version."""
        uses_trees = player_inputs.template_uses_placeholders(self._state, self.require_config(), player_inputs.VERSION)
        return uses_trees and self._find_selected_version() is not None

    def _pin_models_to_current_code_version(self, players: list[str]) -> list[str]:
        """Assign the current code version to each model that uses the default engine.

        Raises Problem if a player is a baseline or uses another engine.
        """
        names, default_engine = self.build_display_names(players), self.require_config().gate.harness
        if self.options:
            raise Problem(
                Code.INVALID, "options cannot be combined with @version, because `[play]` never receives them"
            )
        versioned_players = []
        for player in players:
            digest, engine = participant_model_digest(player), player.partition("@")[2]
            if not digest or (engine != default_engine and not extract_version_digest_prefix(player)):
                text = "if one player specifies @version, every player must be a model that the `[play]` stage plays"
                raise Problem(Code.INVALID, f"invalid player {names[player]!r}: {text}")
            versioned_players.append(
                player if extract_version_digest_prefix(player) else self._build_versioned_player_name(digest, "")
            )
        return versioned_players

    def _build_versioned_player_name(self, digest: str, word: str) -> str:
        """Return the full name of a model played by code version `word`, or by the current version if `word` is empty.

        Raises Problem if the config has no such version.
        """
        play = self.require_config().play
        program = self._state.template(play.template) if play is not None else None
        if program is None or not program.project:
            text = "cannot play with a code version, because it has no `[play]` command from a registered project"
            raise Problem(Code.INVALID, f"{self._key} {text}")
        selected = version_for_new_job(self._state, program, self._key)
        version = versions.resolve_code_version(self._state, word, program.project)[1].digest if word else str(selected)
        return version_players.format_model_at_version_name(digest, version)

    def resolve_gating_player(self, word: str) -> str:
        """Return the full name of a player for a gating test. Raises Problem if the name is invalid."""
        is_code_version = _is_code_version_name(word.strip()) and self._plays_code_versions()
        player = "" if is_code_version else self._resolve_player_name(word)
        if is_code_version or version_players.extract_code_version_prefix(player):
            text = "compare code versions with `tests start` or in a tournament"
            raise Problem(Code.INVALID, f"{word!r} specifies a code version and cannot play in a gating test; {text}")
        return player

    def _resolve_player_name(self, word: str) -> str:
        """Return the full name of a player. Raises Problem, with similar names, if the player is unknown."""
        config = self.require_config()
        gate = config.gate
        template = self._state.template(gate.stage.template)
        built_in = runs_builtin_program(template, "evaluation")
        name, at, engine = word.strip().partition("@")
        digest = self.find_model(name) or self._find_related_model(name)
        if not digest:
            is_valid_name = bool(name) and is_valid_id(name) and player_options.SEPARATOR not in name
            known_baseline = name in BASELINES if built_in else is_valid_name
            if not known_baseline or _looks_like_model_name(name):
                raise Problem(Code.NOT_FOUND, self._explain_unknown_player(name, built_in=built_in))
            if at:
                raise Problem(Code.INVALID, f"the baseline {name!r} does not accept an engine; omit {at + engine!r}")
            if player_inputs.must_pass_player_names(self._state, config):
                subject = f"its name (a branch is written {GIT}{name}, and the selected code version is {CURRENT})"
                player_inputs.require_template_placeholders(self._state, config, player_inputs.NAME, word, subject)
            return name
        if digest not in self._state.artifacts:
            raise Problem(Code.CONFLICT, f"the model file of {name!r} was removed; upload it again first")
        if engine.startswith(version_players.ENGINE):
            if config.play is None and self._plays_code_versions():
                return self._resolve_model_with_code_version(digest, engine, word)
            return self._build_versioned_player_name(digest, engine.removeprefix(version_players.ENGINE))
        has_suffix = engine not in ("", gate.harness)
        if has_suffix and template is not None and _is_code_version_name(engine):
            return self._resolve_model_with_code_version(digest, engine, word)
        if player_inputs.must_pass_player_names(self._state, config):
            player_inputs.require_model_is_received(self._state, config, self._find_selected_version(), word)
        if has_suffix:
            player_inputs.require_search_settings_are_received(self._state, config, engine, word)
        if engine and built_in:
            try:
                parse_engine(engine)
            except ValueError as error:
                raise Problem(Code.INVALID, f"player {word!r}: {error}") from None
        return f"{digest}@{engine or gate.harness}"

    def resolve_model_digest(self, word: str) -> str:
        """Return the sha256 of a model. Raises Problem, with similar names, if the model is unknown."""
        name = word.strip()
        # A full digest is not looked up here. If it is unknown, the state machine reports that with more context.
        digest = name if re.fullmatch(HEX, name) else self.find_model(name)
        if not digest:
            if not self._models:
                self.require_config()
            if name == CHAMPION:
                raise Problem(Code.NOT_FOUND, f"{self._key} has no champion yet; run `models` to list its models")
            raise Problem(
                Code.NOT_FOUND,
                f"unknown model {name!r} for {self._key}; {self._format_suggestions(name)}. {MODEL_NAME_HINT}",
            )
        return digest

    def require_config(self) -> GameConfig:
        """Return the game config's settings. Raises Problem, listing the known configs, if it does not exist."""
        if self._config is None:
            raise build_unknown_config_error(self._key, self._state.configs())
        return self._config

    def find_model(self, name: str) -> str:
        """Return the sha256 of the named model, or an empty string if there is none."""
        if name == CHAMPION:
            return queries.champion_digest(self._state, self._key)
        branch, _, model_name = name.partition("/")
        if (branch_key := self._branch_keys_by_name.get(branch)) is not None:
            return PlayerNameResolver(self._state, branch_key).find_model(model_name or CHAMPION)
        if model_name and branch in self._related_configs:
            return PlayerNameResolver(self._state, branch).find_model(model_name)
        if generation := GENERATION.fullmatch(name):
            return self._find_generation(self._key, int(generation[1]))
        if len(name) < MIN_DIGITS:
            return ""
        digits, digests = name.lower(), self._sorted_model_digests
        position = bisect_left(digests, digits)
        matches = [digest for digest in digests[position : position + 2] if digest.startswith(digits)]
        if len(matches) > 1:
            text = f"the sha256 prefix {name!r} matches several models of {self._key}; specify more digits"
            raise Problem(Code.CONFLICT, text)
        return matches[0] if matches else ""

    def _find_related_model(self, name: str) -> str:
        """Return the sha256 of a model of a related config (the parent or another branch), or an empty string.

        `name` is either a sha256 prefix or the name of a related config, which refers to that config's champion.
        """
        index = self._state.index
        game = index.root_config(self._key)
        related_configs = [config_key for config_key in self._related_configs if config_key != self._key]
        if name in related_configs:
            return queries.champion_digest(self._state, name)
        digests = (digest for config_key in related_configs for _, digest in index.models.get(config_key, ()))
        matches = (
            [candidate for candidate in digests if candidate.startswith(name.lower())]
            if len(name) >= MIN_DIGITS
            else []
        )
        if len(matches) > 1:
            raise Problem(
                Code.CONFLICT, f"the sha256 prefix {name!r} matches several models of {game}; specify more digits"
            )
        return matches[0] if matches else ""

    @cached_property
    def _related_configs(self) -> tuple[str, ...]:
        """This config or, for a branch, its parent, followed by all branches of that config."""
        root = self._state.index.root_config(self._key)
        return root, *self._state.index.branches.get(root, ())

    def _find_generation(self, key: str, generation: int) -> str:
        """Return the digest of a config's newest model with this generation, or an empty string."""
        digests = self._state.index.generations.get(key, {}).get(generation, ())
        return max(digests, key=lambda digest: (self._state.models[digest].seq, digest), default="")

    def _name_model(self, digest: str) -> str:
        """Return the name of a model of this config or of a related config, or an empty string if it has none."""
        model = self._state.models.get(digest)
        if model is None or model.config not in self._related_configs:
            return ""
        prefix = "" if model.config == self._key else model.config.removeprefix(f"{self._key}.") + "/"
        return f"{prefix}g{model.generation}" if self._find_generation(model.config, model.generation) == digest else ""

    @cached_property
    def _branch_keys_by_name(self) -> dict[str, str]:
        """The config keys of this config's experiment branches, by short branch name."""
        return {name.removeprefix(f"{self._key}."): name for name in self._state.index.branches.get(self._key, ())}

    @cached_property
    def _sorted_model_digests(self) -> list[str]:
        return sorted(digest for _, digest in self._models)

    def _format_suggestions(self, name: str, others: Iterable[str] = ()) -> str:
        digests = [digest for _, digest in islice(reversed(self._models), MAX_SUGGESTED)]
        names = list(dict.fromkeys(f"g{self._state.models[digest].generation}" for digest in digests))
        names += [digest[: max(len(name), MIN_DIGITS)] for digest in digests]
        names += [
            *self._branch_keys_by_name,
            *([CHAMPION] if queries.champion_digest(self._state, self._key) else []),
            *others,
        ]
        suggestions = find_similar_names(name, names, least=0.5)
        if suggestions:
            return f"similar names: {', '.join(suggestions)}"
        return "no similar name was found" if self._models else "this config has no models yet"

    def _explain_unknown_player(self, name: str, *, built_in: bool) -> str:
        baseline_hint = (
            f"or a baseline ({', '.join(BASELINES)})"
            if built_in
            else "or a baseline that the evaluation command supports"
        )
        return (
            f"unknown player {name!r} for {self._key}; {self._format_suggestions(name, BASELINES)}. Specify a player "
            "as champion, a "
            f"generation such as g12, at least {MIN_DIGITS} leading digits of a model's sha256, {baseline_hint}"
        )

    def build_display_names(self, players: Iterable[str]) -> dict[str, str]:
        """Return a unique display name for each player, such as `g12`. A non-default engine is appended."""
        default_engine = self._config.gate.harness if self._config is not None else ""
        names: dict[str, str] = {}
        for player in players:
            base = player_options.strip_player_options(player)
            digest = base if base in self._state.models else participant_model_digest(base)
            engine = self._replace_version_digest_by_commit(base.partition("@")[2])
            name = (self._name_model(digest) or digest[:12]) if digest else self._replace_version_digest_by_commit(base)
            name = name if engine in ("", default_engine) else f"{name}@{engine}"
            names[player] = name + (self._describe_options(player) if base != player else "")
        # A bare digest stands for the model with the default engine, so it may share that player's name.
        name_counts = Counter(name for player, name in names.items() if not self._name_model(player))
        return {player: name if name_counts[name] <= 1 else player for player, name in names.items()}

    def _replace_version_digest_by_commit(self, text: str) -> str:
        """Return a part of a player's name for display. A code version is shown as its commit, if it has one."""
        for stored_prefix, shown_prefix in ((BUILD, GIT), (version_players.ENGINE, version_players.ENGINE)):
            if text.startswith(stored_prefix):
                commit = self._find_abbreviated_commit(text.removeprefix(stored_prefix))
                return f"{shown_prefix}{commit}" if commit else text
        return text

    def _find_abbreviated_commit(self, prefix: str) -> str:
        """Return the abbreviated commit of the code version with a digest prefix, or "" if it has none."""
        listed = (version for project in self._state.projects().values() for version in project.versions)
        return next((version.revision(10) for version in listed if prefix and version.digest.startswith(prefix)), "")

    @cached_property
    def _stored_options_by_player(self) -> dict[str, dict[str, str]]:
        plans = self._state.plans.values()
        return {player: options for plan in plans if plan.options for player, options in plan.options.items()}

    def _describe_options(self, player: str) -> str:
        """Return a player's options as users write them, or their hash if no match plan stores them any more."""
        options = self.options.get(player) or self._stored_options_by_player.get(player)
        if options is None:
            return player.removeprefix(player_options.strip_player_options(player))
        return "".join(f",{name}={value}" for name, value in sorted(options.items()))


def resolve_model(state: State, word: str, config: str = "") -> str:
    """Return the sha256 of a named model. If `config` is empty, the name must be unique across all configs.

    Raises Problem if the name is unknown or ambiguous.
    """
    if word in state.models:
        return word
    if config:
        digest = PlayerNameResolver(state, config).resolve_model_digest(word)
        if digest not in state.models:
            raise Problem(Code.NOT_FOUND, f"unknown model {digest!r}")
        return digest
    matches = {
        key: digest for key in state.index.models if (digest := PlayerNameResolver(state, key).find_model(word.strip()))
    }
    if len(set(matches.values())) > 1:
        text = (
            f"the model name {word!r} exists in several configs ({', '.join(sorted(matches))}); "
            f"specify the config too, for example {min(matches)} {word}"
        )
        raise Problem(Code.CONFLICT, text)
    if not matches:
        raise Problem(
            Code.NOT_FOUND, f"unknown model {word!r}; run `ringrift-node models` to list the models. {MODEL_NAME_HINT}"
        )
    return matches.popitem()[1]


def build_model_display_names(state: State, digests: Iterable[str], derivation: Derivation | None) -> dict[str, str]:
    """Return display names, such as `g12`, for `digests` and for the models that played the derivation's games."""
    window = derivation.window if derivation is not None else None
    source_models = [source.name for source in window.models] if window is not None else []
    return {
        digest: f"g{state.models[digest].generation}" for digest in (*digests, *source_models) if digest in state.models
    }


def build_player_display_names(state: State, players: Iterable[tuple[str, str]]) -> dict[str, dict[str, str]]:
    """Return the display names of (config, player) pairs, by config and then by player."""
    players_by_config: dict[str, set[str]] = {}
    for config, player in players:
        players_by_config.setdefault(config, set()).add(player)
    return {
        config: PlayerNameResolver(state, config).build_display_names(sorted(config_players))
        for config, config_players in players_by_config.items()
    }


def qualify_player_names(state: State, players: Iterable[str]) -> dict[str, str]:
    """Return names such as `othello/g12` for the players that are models, of whichever config."""
    models = {player: state.models.get(player.partition("@")[0]) for player in players}
    pairs = ((model.config, player) for player, model in models.items() if model is not None)
    return {
        player: f"{config}/{name}" if GENERATION.match(name) else name
        for config, names in build_player_display_names(state, pairs).items()
        for player, name in names.items()
    }


def _is_code_version_name(name: str) -> bool:
    return name == CURRENT or name.startswith((GIT, BUILD))


def _looks_like_model_name(name: str) -> bool:
    digits = len(name) >= MIN_DIGITS and not name.strip(string.hexdigits)
    return name == CHAMPION or digits or GENERATION.fullmatch(name) is not None

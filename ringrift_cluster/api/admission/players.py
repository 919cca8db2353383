"""Players as people type them, and back: `champion`, `g12`, the first digits of a sha256, `random`.

The name of a branch is its champion, and `slow/g12` one of its models. After an @ stands how a model is played, such as
`g12@gumbel-mcts:64` or `g12@version:1a2b3c4`; without one it is played as in the config's tests, or, against a version
of the project's code, by the present one. The log has whole names alone: a sha256 with its engine, or a baseline.
"""

from __future__ import annotations

import re
import string
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from itertools import islice

from executors.engines import version_players
from executors.engines.names import BASELINES, read_engine
from executors.engines.version_players import version_of
from executors.text.suggestions import similar
from ringrift_cluster.api.admission import versions
from ringrift_cluster.api.reads import unknown_config
from ringrift_cluster.config.settings_profiles import WORKLOADS
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.errors import Code
from statemachine.models.registry import model_of
from statemachine.schema.models import Derivation
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import HEX, is_name
from statemachine.work.project_versions import selected_for

#: the fewest digits of a sha256 that name a model
MIN_DIGITS = 6
CHAMPION = "champion"
MODEL = f"A model is champion, a generation such as g12, or the first {MIN_DIGITS} digits or more of its sha256"
GENERATION = re.compile(r"g([0-9]{1,9})")
_GENERATIONS = re.compile(r"g([0-9]{1,9})-g([0-9]{1,9})((?:@.*)?)")
#: newest models among which an unknown name is looked for
MAX_SUGGESTED = 200


class Roster:
    """The players of one game config. Made for one request, since it goes through all models of the config."""

    def __init__(self, state: State, key: str) -> None:
        self._state = state
        self._key = key
        self._config = state.config(key)
        self._digests: list[str] = []
        #: by generation; only first models share one, and the newest of them counts
        self._generations: dict[int, str] = {}
        for _, digest in reversed(state.index.models.get(key, ())):
            self._digests.append(digest)
            self._generations.setdefault(state.models[digest].generation, digest)

    def find_all(self, words: Iterable[str]) -> list[str]:
        """The whole names of players, `g5-g12` being all of these generations whose files are kept. Raises Problem."""
        found: list[str] = []
        for word in words:
            if (span := _GENERATIONS.fullmatch(word.strip())) is None:
                found.append(self._find(word))
                continue
            first, last = int(span[1]), int(span[2])
            kept = (n for n, digest in self._generations.items() if digest in self._state.artifacts)
            within = sorted((n for n in kept if min(first, last) <= n <= max(first, last)), reverse=first > last)
            if not within:
                raise Problem(Code.NOT_FOUND, f"{self._key} has no model of the generations {word!r}")
            found += [self._find(f"g{n}{span[3]}") for n in within]
        return self._by_versions(found) if any(map(version_of, found)) else found

    def _by_versions(self, players: list[str]) -> list[str]:
        """Have the present version of the code play the models that stand without an engine. Raises Problem."""
        names, usual = self.short_names(players), self.config().gate.harness
        found = []
        for player in players:
            digest, engine = model_of(player), player.partition("@")[2]
            if not digest or (engine != usual and not version_of(player)):
                text = "plays models alone, and its opponent has to be played by a version too"
                raise Problem(Code.INVALID, f"a version of the code {text}; {names[player]!r} is not")
            found.append(player if version_of(player) else self._by_version(digest, ""))
        return found

    def _by_version(self, digest: str, word: str) -> str:
        """The whole name of a model that a version plays, the present one without a word. Raises Problem."""
        play = self.config().play
        program = self._state.template(play.template) if play is not None else None
        if program is None or not program.project:
            text = "has no program `[play]` of a project whose code travels, so no version of it can play"
            raise Problem(Code.INVALID, f"{self._key} {text}")
        selected = selected_for(self._state, program, self._key)
        version = versions.find(self._state, word, program.project)[1].digest if word else str(selected)
        return version_players.player(digest, version)

    def find(self, word: str) -> str:
        """The whole name of a player whom the gate's program plays. Raises Problem as `find_all`."""
        found = self._find(word)
        if version_of(found):
            text = "versions of the code meet in `abtest start` and in tournaments"
            raise Problem(Code.INVALID, f"{word!r} is no opponent for a test that promotes; {text}")
        return found

    def _find(self, word: str) -> str:
        """The whole name of a player. Raises Problem with the nearest names when there is none."""
        gate = self.config().gate
        template = self._state.template(gate.stage.template)
        built_in = template is not None and f"{WORKLOADS}.evaluation" in template.argv
        name, at, engine = word.strip().partition("@")
        digest = self.find_model(name) or self._of_another_line(name)
        if not digest:
            known_baseline = name in BASELINES if built_in else bool(name) and is_name(name)
            if not known_baseline or _looks_like_a_model(name):
                raise Problem(Code.NOT_FOUND, self._unknown(name, built_in=built_in))
            if at:
                raise Problem(Code.INVALID, f"{name!r} is a baseline and plays in one way; leave out {at + engine!r}")
            return name
        if digest not in self._state.artifacts:
            raise Problem(Code.CONFLICT, f"the file of {name!r} ({digest[:12]}) was forgotten; upload it again first")
        if engine.startswith(version_players.ENGINE):
            return self._by_version(digest, engine.removeprefix(version_players.ENGINE))
        if engine and built_in:
            try:
                read_engine(engine)
            except ValueError as error:
                raise Problem(Code.INVALID, f"player {word!r}: {error}") from None
        return f"{digest}@{engine or gate.harness}"

    def model(self, word: str) -> str:
        """The sha256 of a model. Raises Problem with the nearest names when there is none."""
        name = word.strip()
        # One that is not known any more is told by the state machine, with what it was to do.
        digest = name if re.fullmatch(HEX, name) else self.find_model(name)
        if not digest:
            if not self._digests:
                self.config()
            if name == CHAMPION:
                raise Problem(Code.NOT_FOUND, f"{self._key} has no champion yet; `models` lists its models")
            raise Problem(Code.NOT_FOUND, f"no model of {self._key} is called {name!r}; {self._near(name)}. {MODEL}")
        return digest

    def config(self) -> GameConfig:
        """The config's settings. Raises Problem with the known configs when there are none."""
        if self._config is None:
            raise unknown_config(self._key, self._state.configs())
        return self._config

    def find_model(self, name: str) -> str:
        """The sha256 of a model, or an empty text."""
        if name == CHAMPION:
            return queries.champion(self._state, self._key)
        branch, _, own = name.partition("/")
        if (known := self._branches.get(branch)) is not None:
            return Roster(self._state, known).find_model(own or CHAMPION)
        if generation := GENERATION.fullmatch(name):
            return self._generations.get(int(generation[1]), "")
        if len(name) < MIN_DIGITS:
            return ""
        digits, digests = name.lower(), self._sorted
        place = bisect_left(digests, digits)
        found = [digest for digest in digests[place : place + 2] if digest.startswith(digits)]
        if len(found) > 1:
            text = f"{name!r} begins the sha256 of several models of {self._key}; give more digits"
            raise Problem(Code.CONFLICT, text)
        return found[0] if found else ""

    def _of_another_line(self, name: str) -> str:
        """A model of a branch of the same game, or of its parent: the champion by the name of that config, any by the
        first digits of its sha256; an empty text when there is none."""
        index = self._state.index
        game = index.game_of(self._key)
        lines = [line for line in (game, *index.branches.get(game, ())) if line != self._key]
        if name in lines:
            return queries.champion(self._state, name)
        every = (digest for line in lines for _, digest in index.models.get(line, ()))
        found = [one for one in every if one.startswith(name.lower())] if len(name) >= MIN_DIGITS else []
        if len(found) > 1:
            raise Problem(Code.CONFLICT, f"{name!r} begins the sha256 of several models of {game}; give more digits")
        return found[0] if found else ""

    @cached_property
    def _branches(self) -> dict[str, str]:
        """The branches of the config by what people call them."""
        return {name.removeprefix(f"{self._key}."): name for name in self._state.index.branches.get(self._key, ())}

    @cached_property
    def _sorted(self) -> list[str]:
        return sorted(self._digests)

    def _near(self, name: str, others: Iterable[str] = ()) -> str:
        known = [f"g{generation}" for generation in islice(self._generations, MAX_SUGGESTED)]
        known += [digest[: max(len(name), MIN_DIGITS)] for digest in self._digests[:MAX_SUGGESTED]]
        known += [*self._branches, *([CHAMPION] if queries.champion(self._state, self._key) else []), *others]
        near = similar(name, known, least=0.5)
        if near:
            return f"the nearest names are {', '.join(near)}"
        return "nothing has a similar name" if self._digests else "it has no model yet"

    def _unknown(self, name: str, *, built_in: bool) -> str:
        others = f"or a baseline ({', '.join(BASELINES)})" if built_in else "or a baseline that its program knows"
        return (
            f"no player of {self._key} is called {name!r}; {self._near(name, BASELINES)}. A player is champion, a "
            f"generation such as g12, the first {MIN_DIGITS} digits or more of a model's sha256, {others}"
        )

    def short_names(self, players: Iterable[str]) -> dict[str, str]:
        """What people call these players, each another name: `g12`, with its engine where that is not the usual one."""
        usual = self._config.gate.harness if self._config is not None else ""
        generations = {digest: f"g{generation}" for generation, digest in self._generations.items()}
        for branch, key in self._branches.items():
            for _, digest in self._state.index.models.get(key, ()):
                generations[digest] = f"{branch}/g{self._state.models[digest].generation}"
        names: dict[str, str] = {}
        for player in players:
            digest, engine = model_of(player), self._called(player.partition("@")[2], version_of(player))
            name = generations.get(digest, digest[:12]) or player
            names[player] = name if engine in ("", usual) else f"{name}@{engine}"
        taken = Counter(names.values())
        return {player: name if taken[name] == 1 else player for player, name in names.items()}

    def _called(self, engine: str, version: str) -> str:
        """What people call an engine: of a version the beginning of its commit, where it has one."""
        listed = (one for project in self._state.projects().values() for one in project.versions)
        known = next((one for one in listed if one.digest.startswith(version)), None) if version else None
        return f"{version_players.ENGINE}{known.revision(10)}" if known is not None and known.commit else engine


def named_model(state: State, word: str, config: str = "") -> str:
    """The sha256 of a model of one config, or of any when it is the only one so called. Raises Problem."""
    if word in state.models:
        return word
    if config:
        digest = Roster(state, config).model(word)
        if digest not in state.models:
            raise Problem(Code.NOT_FOUND, f"no model {digest!r} is known")
        return digest
    found = {key: digest for key in state.index.models if (digest := Roster(state, key).find_model(word.strip()))}
    if len(found) > 1:
        text = f"{word!r} is a model of {', '.join(sorted(found))}; name the config too, such as {min(found)} {word}"
        raise Problem(Code.CONFLICT, text)
    if not found:
        raise Problem(Code.NOT_FOUND, f"no model is called {word!r}; `ringrift-node models` lists them. {MODEL}")
    return found.popitem()[1]


def short_names(state: State, digests: Iterable[str], derivation: Derivation | None) -> dict[str, str]:
    """What people call these models, and those that played the games of a derivation: `g12`."""
    window = derivation.window if derivation is not None else None
    played = [source.name for source in window.models] if window is not None else []
    return {one: f"g{state.models[one].generation}" for one in (*digests, *played) if one in state.models}


def _looks_like_a_model(name: str) -> bool:
    digits = len(name) >= MIN_DIGITS and not name.strip(string.hexdigits)
    return name == CHAMPION or digits or GENERATION.fullmatch(name) is not None

"""The engines that play selfplay, by their one name, and which program plays which.

A program that stands here is told an engine by its own word for it. Any other program gets what an item says.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache

from msgspec import Struct

from executors.engines.heuristic_weights import PROFILE
from executors.text.suggestions import known_names

#: `mixed` draws one of the others for each game, `diverse` one for each seat
ENGINES = (
    *("random", "heuristic", "nnue-guided", "maxn", "brs", "mcts", "gumbel-mcts", "policy-only"),
    *("nn-descent", "nn-minimax", "mixed", "diverse"),
)
#: the shipped template whose program plays all of them
EVERY_ENGINE = "engine-selfplay"
#: what scripts and people also call them
_OTHER_NAMES = {
    "gumbel": "gumbel-mcts",
    **{f"{name}-only": name for name in ("random", "heuristic", "maxn", "brs", "mcts", "gumbel-mcts")},
}


class Program(Struct, frozen=True):
    """What a selfplay program plays: its own word for each engine, and more words that it takes."""

    engines: Mapping[str, str]
    words: tuple[str, ...] = ()
    #: arguments that give it weights of the heuristic, which lie in the input `weights`
    weights: tuple[str, ...] = ()

    def word(self, engine: str) -> str | None:
        """The program's word for an engine; None when it does not play it."""
        return engine if engine in self.words else self.engines.get(name_of(engine))


_GUMBEL = Program({"gumbel-mcts": "gumbel-mcts"})
#: by the end of the argument that names the program; where several play an engine, the first one should. Some scripts
#: take more engines and let the heuristic play instead
PROGRAMS: Mapping[str, Program] = {
    "executors.workloads.selfplay": Program(
        {name: name for name in ("random", "heuristic", "policy-only", "gumbel-mcts", "mixed", "diverse")},
        weights=("--weights", "{weights}"),
    ),
    "scripts/run_self_play_soak.py": Program(
        {name: f"{name}-only" for name in ("random", "heuristic", "maxn", "brs")},
        ("mixed", "descent-only", "minimax-only", "mcts-only", "nn-only", "best-vs-pool", "diverse-cpu"),
    ),
    "scripts/generate_gumbel_selfplay.py": _GUMBEL,
    "adapters}/engine_selfplay.py": Program({name: name for name in ENGINES}),
    "adapters}/policy_selfplay.py": Program({"policy-only": "policy-only"}),
    "scripts/run_multigame_gumbel_selfplay.py": _GUMBEL,
    "scripts/run_gpu_selfplay.py": Program(
        {"random": "random-only", "heuristic": "heuristic-only"},
        # Without the last one the script only prefers the middle of the board.
        weights=("--weights-file", "{weights}", "--weights-profile", PROFILE, "--use-heuristic"),
    ),
    "scripts/selfplay.py": Program({"heuristic": "heuristic-only"}),
}


def name_of(engine: str) -> str:
    """The one name of an engine, however it is written; other words stay as they are."""
    plain = engine.strip().lower().replace("_", "-")
    name = _OTHER_NAMES.get(plain, plain)
    return name if name in ENGINES else engine


@lru_cache(1024)
def program_of(argv: tuple[str, ...]) -> Program | None:
    """The known program that a command line starts."""
    return next((program for end, program in PROGRAMS.items() if any(text.endswith(end) for text in argv)), None)


def unplayed(argv: tuple[str, ...], engine: str, players: Callable[[str], Iterable[str]] = lambda _: ()) -> str:
    """Why a program does not play an engine, and which does; empty when it does, or when nobody can say.

    `players` finds the templates that play an engine.
    """
    program = program_of(argv)
    if program is None or not engine or program.word(engine) is not None:
        return ""
    name = name_of(engine)
    if name not in ENGINES:
        return f"no engine is called {engine!r}{known_names(engine, ENGINES)}"
    others = " or ".join(map(repr, players(name)))
    others = others or f"the shipped template {EVERY_ENGINE!r} (ringrift-node workload adopt writes it)"
    return f"its program plays {', '.join(program.engines)} and not {name}; {others} does"


def rank(program: Program) -> int:
    """The place of a known program: of several that play an engine, the first one should."""
    return [*PROGRAMS.values()].index(program)


def told(argv: tuple[str, ...], params: Mapping[str, str]) -> Mapping[str, str]:
    """Parameters with the engine as the program calls it."""
    program = program_of(argv)
    word = program.word(params["engine"]) if program is not None and "engine" in params else None
    return params if word is None else {**params, "engine": word}


def played(argv: tuple[str, ...], params: Mapping[str, str]) -> str:
    """The name of the engine that a program plays with these parameters; empty when nobody can say."""
    program = program_of(argv)
    if "engine" in params:
        return name_of(params["engine"])
    return next(iter(program.engines)) if program is not None and len(program.engines) == 1 else ""


def weighing(argv: tuple[str, ...], params: Mapping[str, str]) -> tuple[str, ...]:
    """The arguments that give a program weights of the heuristic; none where it does not play with it."""
    program = program_of(argv)
    plays = played(argv, params) in ("heuristic", "mixed", "diverse")
    return program.weights if program is not None and plays else ()

"""Declares the parameters of the built-in programs, without importing NumPy or torch.

The programs' options, the checks of all commands that set a value, `configs show` and the reference page come from
these declarations.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise

from executors.text import numbers

#: The package of the built-in programs.
WORKLOADS = "executors.workloads"
GUMBEL_MCTS, POLICY_ONLY = "gumbel-mcts", "policy-only"
OPENSPIEL_OPTION = "--openspiel"
_NO_LIMIT = 2**63 - 1


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter that is passed as the option --NAME. `kind` is int, float, or str for a word."""

    name: str
    kind: type[int | float | str]
    #: The program's own default, which a template or a config can replace. If None, the meaning says what applies.
    default: int | float | str | None
    #: The first sentence is short enough for a table in the terminal.
    meaning: str
    minimum: float = 0
    maximum: float = 0
    #: The allowed words. If there are none, the program checks the word itself.
    choices: tuple[str, ...] = ()
    #: The only engine that reads the parameter, if there is one.
    engine: str = ""

    @property
    def option(self) -> str:
        return f"--{self.name.replace('_', '-')}"

    @property
    def allowed_values(self) -> str:
        """A description such as `an integer from 1 to 4,096`, or an empty string if the program checks the value."""
        if self.maximum == _NO_LIMIT:
            return f"an integer of at least {self.minimum:,}"
        if self.kind is int:
            return f"an integer from {self.minimum:,.0f} to {self.maximum:,.0f}"
        if self.kind is float:
            return f"a number from {self.minimum:g} to {self.maximum:g}"
        return " or ".join(self.choices)

    def accepts(self, text: str) -> bool:
        """Return whether the built-in programs accept this text."""
        if self.kind is str:
            return not self.choices or text in self.choices
        try:
            value = int(text) if self.kind is int else float(text)
        except ValueError:
            return False
        return self.minimum <= value <= self.maximum

    def normalize(self, text: str) -> str:
        """Respell a value such as `1e3`, `0,5` or `On` as the programs accept it. Return any other text unchanged."""
        if self.kind is str:
            word = text.strip().lower()
            return word if word in self.choices else text
        if self.accepts(text) and text.isascii() and text == text.strip():
            return text
        try:
            value = numbers.parse_finite_number(text)
        except ValueError:
            return text
        return str(int(value)) if self.kind is int and value == int(value) else str(value)


CHANNELS = Parameter("channels", int, 32, "Width of the network. Computation grows with its square.", 1, 512)
BLOCKS = Parameter("blocks", int, 1, "Residual blocks of the network. Each has two convolutions.", 0, 64)
ARCHITECTURE = Parameter(
    "architecture",
    int,
    1,
    "Version of the network. For an OpenSpiel game, 2 learns faster.",
    1,
    2,
)
SIMULATIONS = Parameter(
    "simulations",
    int,
    32,
    "Positions searched per move. More give better moves and targets, but fewer games in the same time.",
    1,
    4096,
    engine=GUMBEL_MCTS,
)
CONSIDERED = Parameter(
    "considered",
    int,
    16,
    "Moves that the search compares. With fewer, it searches each more deeply. The usual value is half of "
    "`simulations`, from 4 to 16, and follows a change of `simulations`. A game with dice has 64.",
    1,
    1024,
    engine=GUMBEL_MCTS,
)
#: In a game with luck, one simulation gives a good score of a move, so the search compares nearly all moves.
CONSIDERED_WITH_LUCK = 64
TEMPERATURE = Parameter(
    "temperature",
    float,
    1.0,
    "Randomness of play without search. Low values favor the policy's best moves.",
    0.01,
    100,
    engine=POLICY_ONLY,
)
_SCORE_SCALE = Parameter(
    "score_scale",
    float,
    1.0,
    "Weight of search against policy. The search's scores are multiplied by this before they correct the policy.",
    0.001,
    100,
    engine=GUMBEL_MCTS,
)
SCORE_SPAN = Parameter(
    "score_span",
    float,
    0.0,
    "Least spread of the search's scores. If the moves of a position score almost alike, the differences are "
    "stretched to this many logits, so that the policy still learns which move is best. 0 turns this off.",
    0,
    100,
    engine=GUMBEL_MCTS,
)
_FORESIGHT = Parameter(
    "foresight",
    str,
    None,
    "Look for wins in one move. The search then checks every position that it reaches, which is slow in an OpenSpiel "
    "game. The default is `off` for those, and otherwise `on`.",
    choices=("on", "off"),
    engine=GUMBEL_MCTS,
)
#: The parameters of every program that plays.
ENGINE_PARAMETERS = (SIMULATIONS, CONSIDERED, _SCORE_SCALE, _FORESIGHT, TEMPERATURE)
SEARCH_PROCESSES = Parameter(
    "processes",
    int,
    None,
    "Search processes of a job. They share one network. By default, a job on a GPU starts enough to use its CPU slots, "
    "and any other job one.",
    1,
    32,
)
MATCH_OPENING_PLIES = Parameter(
    "opening_plies",
    int,
    4,
    "Fewest random opening moves. Each opening is played from every seat. In an OpenSpiel game, it takes at most a "
    "third of a typical game.",
    0,
    64,
)

LINES = Parameter(
    "lines",
    str,
    "off",
    "Inputs for the lines through a cell. Only the built-in games have them.",
    choices=("on", "off"),
)

_INIT = (CHANNELS, BLOCKS, LINES, ARCHITECTURE)
_SELFPLAY = (
    Parameter(
        "engine",
        str,
        None,
        "How moves are chosen. One of `gumbel-mcts`, `policy-only`, `heuristic` and `random`. `mixed` picks one of "
        "these for each game, and `diverse` for each seat. The default is `gumbel-mcts`, or `random` without a model.",
    ),
    *ENGINE_PARAMETERS,
    SCORE_SPAN,
    Parameter(
        "opening_plies",
        int,
        4,
        "Most random opening moves. Each game starts with up to this many, which vary the games. They are not "
        "trained on.",
        0,
        64,
    ),
    Parameter("games", int, 256, "Games of one job. In a config, `games_per_job` sets them.", 1, 1_000_000),
    Parameter("batch", int, 64, "Games played at a time. This applies to each search process.", 1, 8192),
    SEARCH_PROCESSES,
    Parameter(
        "shard_games",
        int,
        1024,
        "Fewest games in a file. The last file of a search process can have fewer.",
        1,
        _NO_LIMIT,
    ),
)
_TRAINING = (
    Parameter(
        "steps",
        int,
        None,
        "Optimizer steps of one job. In a config, `steps_per_thousand_games` sets them.",
        1,
        100_000_000,
    ),
    Parameter(
        "epochs", int, None, "Passes over the window. This replaces `steps`. Without either, it is 2.", 1, 100_000
    ),
    Parameter(
        "batch_size",
        int,
        256,
        "Positions in one step. With the same steps, a larger batch samples each position more often.",
        1,
        65536,
    ),
    Parameter(
        "learning_rate",
        float,
        0.002,
        "Size of the optimizer's steps. Each job warms up to this rate, and then lowers it to a tenth.",
        1e-8,
        1,
    ),
    # All positions of a game share one outcome, so the score head overfits with less weight decay or a higher value
    # weight.
    Parameter(
        "weight_decay",
        float,
        0.2,
        "Pull of the weights toward zero. It does not apply to the kernels of the residual blocks.",
        0,
        1,
    ),
    Parameter("value_weight", float, 0.5, "Weight of the value loss. The policy loss has the weight 1.", 0, 100),
    Parameter(
        "policy_temperature",
        float,
        1.0,
        "Softening of the policy targets. Above 1, the network also learns how good the other moves are.",
        1,
        100,
    ),
    Parameter(
        "validation_share",
        float,
        0.05,
        "Share of games held back. They are never trained on, and give the validation losses.",
        0,
        0.9,
    ),
    Parameter(
        "checkpoint_steps", int, 500, "Steps between checkpoints. An interrupted job resumes from one.", 1, _NO_LIMIT
    ),
)
MATCH_ENGINE = Parameter(
    "engine",
    str,
    GUMBEL_MCTS,
    "How models choose moves. `gumbel-mcts[:SIMULATIONS]` or `policy-only[:TEMPERATURE]`. It follows a change of "
    "`gate.harness`, which also keeps the ratings of different engines apart.",
)
_EVALUATION = (
    MATCH_ENGINE,
    replace(SIMULATIONS, default=16, meaning="Positions searched per move. More make each game of a match slower."),
    replace(CONSIDERED, meaning="Moves that the search compares. With fewer, it searches each more deeply."),
    _SCORE_SCALE,
    _FORESIGHT,
    replace(TEMPERATURE, default=0.25),
    MATCH_OPENING_PLIES,
    Parameter("groups", int, 50, "Openings of one job. In a config, `groups_per_job` sets them.", 1, 100_000),
    Parameter("batch", int, 256, "Games played at a time.", 1, 65536),
)
#: The parameters of each program of `executors.workloads`.
PROGRAMS: Mapping[str, tuple[Parameter, ...]] = {
    "init": _INIT,
    "selfplay": _SELFPLAY,
    "training": _TRAINING,
    "evaluation": _EVALUATION,
}


def _split_option(word: str) -> list[str]:
    return word.split("=", 1) if word.startswith("--") else [word]


def find_program(argv: tuple[str, ...]) -> str:
    """Return the key in `PROGRAMS` of the built-in program that a command runs, or an empty string."""
    return next((name for name in PROGRAMS if f"{WORKLOADS}.{name}" in argv), "")


@lru_cache(1024)
def find_declared_parameters(argv: tuple[str, ...]) -> Mapping[str, Parameter]:
    """Return the parameters that a template's command passes to a built-in program, by the name of the placeholder."""
    parameters_by_option = {parameter.option: parameter for parameter in PROGRAMS.get(find_program(argv), ())}
    words = [part for word in argv for part in _split_option(word)]
    return {
        value[1:-1]: parameters_by_option[option]
        for option, value in pairwise(words)
        if option in parameters_by_option and value.startswith("{") and value.endswith("}")
    }

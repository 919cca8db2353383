"""The players that the built-in evaluation program knows by name. Importable without numpy."""

from __future__ import annotations

#: they need no model
BASELINES = ("random", "heuristic")
#: how a model is played: the argument that a number after the name sets, with its least and most
ENGINES: dict[str, tuple[str, float, float]] = {
    "policy-only": ("temperature", 0.01, 100.0),
    "gumbel-mcts": ("simulations", 1, 4096),
}


def read_engine(text: str) -> tuple[str, dict[str, float]]:
    """Name and arguments of `gumbel-mcts` or `gumbel-mcts:64`. Raises ValueError with a sentence."""
    name, colon, number = text.partition(":")
    if name not in ENGINES:
        raise ValueError(f"no engine plays a model as {name!r}; they are {', '.join(ENGINES)}")
    if not colon:
        return name, {}
    argument, least, most = ENGINES[name]
    try:
        value = int(number) if isinstance(least, int) else float(number)
    except ValueError:
        value = -1
    if not least <= value <= most:
        raise ValueError(f"{text!r}: after {name} stands its {argument}, from {least:g} to {most:g}")
    return name, {argument: value}

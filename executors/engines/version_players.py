"""Players whom a version of the project's code plays: ``SHA256@version:1a2b3c4d5e6f``, with digits of the packed file.

The `[play]` programs of the versions play such a match. Importable without numpy.
"""

from __future__ import annotations

from statemachine.models.registry import model_of
from statemachine.settings.templates import Template
from statemachine.types import Needs

ENGINE = "version:"
#: of a version's digest, in the name of a player
DIGITS = 12
#: the template of such matches
TEMPLATE = "version-match"
#: groups of games in one evaluation: programs that play people think about one position at a time
GROUPS = 5


def player(model: str, version: str) -> str:
    """The whole name of a model as the version with this digest plays it."""
    return f"{model}@{ENGINE}{version[:DIGITS]}"


def version_of(participant: str) -> str:
    """The first digits of the version that plays it; empty for any other participant."""
    engine = participant.partition("@")[2] if model_of(participant) else ""
    return engine.removeprefix(ENGINE) if engine.startswith(ENGINE) else ""


def template() -> Template:
    """The program of such matches. The node that runs it fills in `sides`."""
    words = ("--sides", "{sides}", "--a", "{a}", "--b", "{b}", "--groups", "{groups}", "--seed", "{seed}")
    return Template(
        argv=("{python}", "-m", "executors.agent.version_match", *words, "--players", "{players}"),
        defaults={"sides": ""},
        progress=r"^(?P<games>\d+) of (?P<games_total>\d+) games$",
        needs=Needs(cpu_slots=1),  # one of the two thinks at a time
    )

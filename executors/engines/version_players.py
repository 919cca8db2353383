"""Players that refer to a code version by a prefix of its archive's digest. This module does not import numpy.

SHA256@version:1a2b3c4d5e6f   a model that is run by the `[play]` command of the version
build:1a2b3c4d5e6f            the version itself, whose built directory the evaluation command receives
SHA256@build:1a2b3c4d5e6f     a model with that version; the evaluation command receives the model and the directory
"""

from __future__ import annotations

from executors.engines.player_options import strip_player_options
from statemachine.models.registry import participant_model_digest
from statemachine.settings.templates import Template
from statemachine.types import Needs

ENGINE = "version:"
#: The prefix of a player that is a code version, in the cluster state and as users write it.
BUILD, GIT = "build:", "git:"
#: Number of hex digits of the version's digest in a player name.
DIGEST_PREFIX_LENGTH = 12
#: The job template for matches between code versions.
TEMPLATE = "version-match"
#: The parameter of such a match that names the plan whose conditions hold the `[play]` template and parameters.
CONDITIONS_OF = "conditions_of"
#: Groups of games per evaluation job. The number is small because a `[play]` command searches one position at a time.
GROUPS = 5


def format_model_at_version_name(model: str, version: str) -> str:
    """Return the player name for a model that is run by the code version with the given digest."""
    return f"{model}@{ENGINE}{version[:DIGEST_PREFIX_LENGTH]}"


def extract_version_digest_prefix(participant: str) -> str:
    """Return the digest prefix of a participant's code version, or "" if it does not specify a version."""
    engine = participant.partition("@")[2] if participant_model_digest(participant) else ""
    return engine.removeprefix(ENGINE) if engine.startswith(ENGINE) else ""


def format_code_version_player_name(version: str) -> str:
    """Return the name of the player that is the code version with the given digest."""
    return f"{BUILD}{version[:DIGEST_PREFIX_LENGTH]}"


def extract_build_digest_prefix(participant: str) -> str:
    """Return the digest prefix of the version whose directory a participant plays with, or "" if it names none."""
    model_or_version, at, suffix = strip_player_options(participant).partition("@")
    version = suffix if at else model_or_version
    return version.removeprefix(BUILD) if version.startswith(BUILD) else ""


def extract_search_settings(participant: str) -> str:
    """Return the engine after a participant's `@`, or "" if it has none or plays with a version's directory."""
    suffix = strip_player_options(participant).partition("@")[2]
    return "" if suffix.startswith(BUILD) else suffix


def extract_code_version_prefix(participant: str) -> str:
    """Return the digest prefix of the version that a participant names in any form, or "" if it names none."""
    return extract_build_digest_prefix(participant) or extract_version_digest_prefix(participant)


def build_version_match_job_template() -> Template:
    """Return the job template for matches between code versions. The node that runs the job fills in `sides`."""
    arguments = ("--sides", "{sides}", "--a", "{a}", "--b", "{b}", "--groups", "{groups}", "--seed", "{seed}")
    return Template(
        argv=("{python}", "-m", "executors.agent.version_match", *arguments, "--players", "{players}"),
        defaults={"sides": ""},
        progress=r"^(?P<games>\d+) of (?P<games_total>\d+) games$",
        needs=Needs(cpu_slots=1),  # Only one side searches at a time.
    )

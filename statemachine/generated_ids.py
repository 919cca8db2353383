"""Builds the IDs that the cluster generates, and reads the parts that it appends to other IDs.

An ID helps people, and gives a controller a name under which it finds its own row again. It proves nothing, because
users may choose any ID. `statemachine.origins` says who created a row. Seeds are derived from IDs, and running clusters
have rows with these IDs, so their forms must not change.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import count

from statemachine.origins import was_created_by_request
from statemachine.schema.artifacts import HEURISTIC, RECOVERED, Artifact
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import Model
from statemachine.schema.plans import Plan
from statemachine.schema.work import Work

#: An ID that a client or a node has generated for a request. The group is long enough to tell such IDs apart.
_RANDOM_ID = re.compile(r"((?:[a-z]+-)?[0-9a-f]{8})[0-9a-f]{24}")


def skip_taken_id(generated_id: str, *tables: Mapping[str, Work | Gauntlet | Plan]) -> str:
    """Return a generated ID, with a suffix if a request has created a row of that name in one of the tables."""
    name, suffixes = generated_id, count(1)
    while any(name in rows and was_created_by_request(rows[name]) for rows in tables):
        name = f"{generated_id}_{next(suffixes)}"
    return name


def build_numbered_id(stem: str, number: int) -> str:
    return f"{stem}-{number}"


def shorten_random_id(name: str) -> str:
    """Return the start of a random ID for display, and any other ID unchanged."""
    match = _RANDOM_ID.fullmatch(name)
    return match[1] if match else name


# The unique names with which controllers allow one open item per config

INITIAL, TRAINING, AFTER_TRAINING, RATING, WATCH = "initial", "training", "after-training", "rating", "watch"


def build_unique_name(role: str, config: str) -> str:
    return f"{role}/{config}"


def is_unique_name_of_pipeline(name: str) -> bool:
    """Return whether an open item with this unique name could keep a controller from queueing its own item."""
    role, separator, _ = name.partition("/")
    return bool(separator) and role in (INITIAL, TRAINING, AFTER_TRAINING, RATING, WATCH)


# The training loop


def build_initial_stem(config: str) -> str:
    return f"initial-{config}"


def build_selfplay_stem(config: str) -> str:
    return f"selfplay-{config}"


def build_training_stem(config: str, generation: int) -> str:
    return f"training-{config}-g{generation}"


def build_stage_id(training: str, stage: str) -> str:
    """Return the ID of a stage before or after a training item."""
    return f"{training}-{stage}"


def shorten_training_id(config: str, work: str) -> str:
    """Return a label such as g12 for the ID training-hex8_2p-g12-0. No decision may depend on the label."""
    return work.removeprefix(f"training-{config}-").removesuffix("-0") or work


# Checks and tests


def build_baseline_check_id(config: str, digest: str, number: int) -> str:
    stem = f"validation-{config}-{digest[:16]}"
    return build_numbered_id(stem, number) if number else stem


def build_gating_match_id(config: str, candidate: Model, champion: str, number: int) -> str:
    return f"gauntlet-{config}-g{candidate.generation}-{candidate.digest[:8]}-{champion[:8]}-t{number}"


def build_equal_time_test_id(branch: str, generation: int, number: int) -> str:
    return f"gauntlet-{branch}-equal-time-g{generation}-t{number}"


def build_regression_check_id(champion: Model, predecessor: str) -> str:
    return f"watch-{champion.config}-g{champion.generation}-{champion.digest[:8]}-{predecessor[:8]}"


def build_rating_stem(config: str, player: str, opponent: str, played_games: int) -> str:
    """Return the stem of the next rating games. `opponent` is a baseline, or the first digits of a digest."""
    return f"rating-{config}-{player[:12]}-{opponent}-{played_games}"


def build_watch_stem(config: str, model: str, reference: str, played_games: int) -> str:
    return build_rating_stem(config, model, f"{reference[:12]}-watch", played_games)


def build_calibration_stem(config: str, player: str, harness: str, conditions: str) -> str:
    return f"equal-{config}-{player[:12]}-{harness}-{conditions}"


def build_audit_id(match_fingerprint: str) -> str:
    return f"audit/{match_fingerprint[:24]}"


def build_meeting_stem(plan: str, meeting: str) -> str:
    return f"{plan}/{meeting}"


def build_population_round_id(population: str, number: int) -> str:
    return f"{population}-round-{number}"


def build_population_check_id(population: str, number: int) -> str:
    return f"{population}-check-{number}"


def build_branch_test_id(branch: str, number: int) -> str:
    return f"{branch}-final-{number}"


def build_weights_test_id(digest: str) -> str:
    return f"{HEURISTIC}-{digest[:16]}"


def build_search_item_id(search: str, *parts: str | int) -> str:
    return "/".join(map(str, ("search", search, *parts)))


# Tournaments on SSH hosts have no row. A user who adds items with such IDs has started a tournament.


def build_ssh_tournament_item_id(run_id: str, number: int) -> str:
    return f"ssh-tournament/{run_id}/{number}"


def read_ssh_tournament_run_id(work: str) -> str:
    return work.removeprefix("ssh-tournament/").partition("/")[0]


# The parts that the cluster appends


def read_job_of_match(match: str) -> str:
    """Return the job whose ID and fencing token form a match's ID. The caller checks that the job exists."""
    return match.rpartition("@")[0]


def is_recovered(file: Artifact) -> bool:
    """Return whether a job of another cluster produced a file."""
    return file.job.startswith(RECOVERED)


def read_original_job(file: Artifact) -> str:
    """Return the ID of the job that produced a file, in whichever cluster that was."""
    return file.job.removeprefix(RECOVERED)


def build_result_directory_name(work: str) -> str:
    """Return the name of the directory for an item's results. No ID contains the character that replaces a slash."""
    return work.replace("/", "%2F")

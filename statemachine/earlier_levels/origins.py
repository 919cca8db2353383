"""Infers the origin of a row from before feature level 6 from the spelling of its ID."""

from __future__ import annotations

import re
from collections.abc import Container

from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.work import AddWork
from statemachine.schema.artifacts import RECOVERED, Artifact
from statemachine.schema.matches import Match

#: The first words of the IDs that the training loop generates. The config's name follows.
_PURPOSES_BY_STEM = {
    "initial": Purpose.INITIAL,
    "selfplay": Purpose.SELFPLAY,
    "training": Purpose.TRAINING,
    "validation": Purpose.BASELINE_CHECK,
    "gauntlet": Purpose.GATING,
    "watch": Purpose.REGRESSION_CHECK,
    "rating": Purpose.RATING,
}
_REQUESTED = RowOrigin(Creator.UNKNOWN, Purpose.REQUEST)
_IMPORTED = RowOrigin(Creator.UNKNOWN, Purpose.IMPORT)
#: Matches the part of a training ID that follows the config's name.
_TRAINING = re.compile(r"g(\d{1,18})-(\d{1,18})(?:-(.+))?")
_GENERATION = re.compile(r"(?:equal-time-)?g(\d{1,18})-")
#: Matches the names of the jobs whose outputs may expire. It is stricter than the rule for work items.
_GENERATED_JOB = (
    r"(?:training-{key}-g\d+-\d+(?:-.+)?"
    r"|(?:selfplay|initial)-{key}-\d+"
    r"|(?:gauntlet|watch|rating|validation)-{key}-(?:g\d+-)?[0-9a-f]{{8,}}(?:-.+)?"
    r"|audit/[0-9a-f]{{24}}"
    r")\.\d+"
)
#: The start of an audit's match ID, and of the text that names the match that it repeats.
_AUDIT, _AUDIT_OF = "audit/", "repeats "
#: Outside a test, an ID without any of these prefixes belongs to a request.
_GENERATED_PREFIXES = (*_PURPOSES_BY_STEM, _AUDIT, "equal-", "search/")


def infer_item_origin(spec: AddWork) -> RowOrigin:
    if not spec.gauntlet and not spec.work.startswith(_GENERATED_PREFIXES):
        return _REQUESTED
    return _infer_origin_from_item_id(spec.work, spec.config, is_in_test=bool(spec.gauntlet))


def _infer_origin_from_item_id(name: str, config: str, *, is_in_test: bool) -> RowOrigin:
    purpose, rest = _split_loop_id(name, config)
    stem, _, suffix = name.rpartition("-")
    is_numbered = suffix.isdecimal() and len(suffix) <= 18
    number = int(suffix) if is_numbered else 0
    group = stem if is_numbered and is_in_test else ""
    if purpose is Purpose.TRAINING and not is_in_test and (match := _TRAINING.fullmatch(rest)):
        stage = match[3] or ""
        training = name.removesuffix(f"-{stage}") if stage else name
        return RowOrigin(Creator.PIPELINE, purpose, training, int(match[2]), int(match[1]), stage)
    if purpose is not None:
        return RowOrigin(Creator.PIPELINE, purpose, group, number, _read_generation(rest))
    if name.startswith(_AUDIT):
        return RowOrigin(Creator.PIPELINE, Purpose.AUDIT, group, number)
    if is_in_test:
        return RowOrigin(Creator.PIPELINE, Purpose.TEST, group, number)
    # The deletion of a config has always treated the next two kinds like the items of a user.
    if name.startswith("equal-"):
        return RowOrigin(Creator.UNKNOWN, Purpose.CALIBRATION)
    if name.startswith("search/"):
        return RowOrigin(Creator.UNKNOWN, Purpose.SEARCH)
    return _REQUESTED


def _split_loop_id(name: str, config: str) -> tuple[Purpose | None, str]:
    """Return the purpose that the first word of an ID stands for, and the part after the config's name."""
    stem, separator, rest = name.partition(f"-{config}-")
    purpose = _PURPOSES_BY_STEM.get(stem) if separator else None
    if purpose is Purpose.GATING and rest.startswith("equal-time-"):
        return Purpose.EQUAL_TIME, rest
    return purpose, rest


def infer_gauntlet_origin(name: str, config: str) -> RowOrigin:
    purpose, rest = _split_loop_id(name, config)
    return _REQUESTED if purpose is None else RowOrigin(Creator.PIPELINE, purpose, generation=_read_generation(rest))


def _read_generation(text: str) -> int:
    match = _GENERATION.match(text)
    return int(match[1]) if match else 0


def infer_plan_origin(name: str) -> RowOrigin:
    population, separator, _ = name.rpartition("-round-")
    return RowOrigin(Creator.UNKNOWN, Purpose.POPULATION_ROUND, population) if separator else _REQUESTED


def infer_artifact_origin(file: Artifact) -> RowOrigin:
    if not file.job:
        return _IMPORTED
    job = file.job.removeprefix(RECOVERED)
    if not job.startswith(_GENERATED_PREFIXES) or not re.fullmatch(
        _GENERATED_JOB.format(key=re.escape(file.config)), job
    ):
        return _REQUESTED
    return _infer_origin_from_item_id(job.rpartition(".")[0], file.config, is_in_test=False)


def infer_model_origin(work: str, config: str) -> RowOrigin:
    """Infer the origin of a model from the ID of its training item, which is empty for an imported model."""
    return _infer_origin_from_item_id(work, config, is_in_test=False) if work else _IMPORTED


def infer_audited_match(match: Match) -> str:
    is_audit = match.match.startswith(_AUDIT) and match.voided.startswith(_AUDIT_OF)
    return match.voided.removeprefix(_AUDIT_OF) if is_audit else ""


def is_named_like_stage_item(spec: AddWork) -> bool:
    return spec.work.startswith((f"{spec.work_type}-{spec.config}-", f"training-{spec.config}-")) and not spec.gauntlet


def is_named_after_item(name: str, training: str) -> bool:
    return name.startswith(f"{training}-")


def is_named_after_search(name: str, search: str) -> bool:
    return name.startswith(f"search/{search}/")


def is_named_like_search_evaluation(name: str, searches: Container[str]) -> bool:
    prefix, _, rest = name.partition("/")
    return prefix == "search" and rest.rsplit("/", 2)[0] in searches

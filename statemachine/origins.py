"""Reads and writes the origin of a row: who created it, and for what purpose.

No other code derives these facts from an ID, because users may choose any ID. For a row from before feature level 6,
each function here asks `earlier_levels` instead.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict

from statemachine.commands.origins import LOOP_PURPOSES, STAGE_PURPOSES, Creator, Purpose, RowOrigin
from statemachine.commands.work import AddWork, AddWork4
from statemachine.earlier_levels import origins as earlier_origins
from statemachine.schema.artifacts import Artifact
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.matches import Match
from statemachine.schema.models import Model
from statemachine.schema.plans import Plan
from statemachine.schema.work import Work


def build_pipeline_origin(
    purpose: Purpose, *, group: str = "", number: int = 0, generation: int = 0, stage: str = ""
) -> RowOrigin:
    return RowOrigin(Creator.PIPELINE, purpose, group, number, generation, stage)


def add_item_origin(item: AddWork, origin: RowOrigin) -> AddWork4:
    """Return the version of a controller's work item that stores an origin."""
    return AddWork4(**asdict(item), origin=origin)


def get_item_origin(item: Work) -> RowOrigin:
    return item.origin or earlier_origins.infer_item_origin(item.spec)


def get_origin_of_new_item(spec: AddWork, origin: RowOrigin | UnsetType) -> RowOrigin:
    """Return the origin of an item that has no row yet. A command from before feature level 6 has none."""
    return origin or earlier_origins.infer_item_origin(spec)


def get_test_origin(test: Gauntlet | Plan) -> RowOrigin:
    if test.origin:
        return test.origin
    if isinstance(test, Plan):
        return earlier_origins.infer_plan_origin(test.spec.plan)
    return earlier_origins.infer_gauntlet_origin(test.spec.gauntlet, test.spec.config)


def get_artifact_origin(file: Artifact) -> RowOrigin:
    return file.origin or earlier_origins.infer_artifact_origin(file)


def get_model_origin(artifacts: Mapping[str, Artifact], model: Model) -> RowOrigin:
    """Return the origin of a model, which is stored with its file."""
    file = artifacts.get(model.digest)
    return (file and file.origin) or earlier_origins.infer_model_origin(model.work, model.config)


def get_audited_match(match: Match) -> str:
    """Return the ID of the match that an audit repeats, or an empty string for any other match."""
    return match.audit_of or earlier_origins.infer_audited_match(match)


def was_created_by_request(row: Work | Gauntlet | Plan) -> bool:
    """Return whether a row is known to come from a request, so that no controller may take it for its own."""
    return row.origin is not UNSET and row.origin.creator is not Creator.PIPELINE


def has_purpose(item: Work, purpose: Purpose) -> bool:
    return get_item_origin(item).purpose is purpose


def is_pipeline_item(item: Work) -> bool:
    """Return whether an item is a stage or a check of its config's training loop."""
    return get_item_origin(item).purpose in LOOP_PURPOSES


def is_pipeline_test(test: Gauntlet | Plan) -> bool:
    """Return whether a test is a check of its config's training loop."""
    return get_test_origin(test).purpose in LOOP_PURPOSES


def is_controller_item(item: Work) -> bool:
    """Return whether a controller would queue an item again if it were gone. A search would fail instead."""
    return is_controller_origin(get_item_origin(item))


def is_controller_origin(origin: RowOrigin) -> bool:
    if origin.purpose is Purpose.SEARCH:
        return False
    return origin.creator is Creator.PIPELINE or origin.purpose is Purpose.TEST


def is_stage_item(item: Work) -> bool:
    """Return whether the training loop queued an item to produce games or a model."""
    if not item.origin:
        return earlier_origins.is_named_like_stage_item(item.spec)
    return item.origin.purpose in STAGE_PURPOSES


def is_stage_of_training(item: Work, training: Work) -> bool:
    """Return whether an item is a stage before or after this training item."""
    if not item.origin:
        return earlier_origins.is_named_after_item(item.work, training.work)
    return item.origin.purpose is Purpose.TRAINING and item.origin.group == training.work


def is_item_of_search(item: Work, search: str) -> bool:
    if not item.origin:
        return earlier_origins.is_named_after_search(item.work, search)
    return item.origin.purpose is Purpose.SEARCH and item.origin.group == search


def is_search_evaluation(item: Work, searches: Container[str]) -> bool:
    """Return whether an item belongs to one of these searches."""
    if not item.origin:
        return earlier_origins.is_named_like_search_evaluation(item.work, searches)
    return item.origin.purpose is Purpose.SEARCH

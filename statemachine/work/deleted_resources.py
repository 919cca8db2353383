"""Guards that keep work items of deleted configs and templates out of the queue."""

from __future__ import annotations

from msgspec import UnsetType

from statemachine.cluster.tombstones import build_deleted_config_error, is_config_deleted, refuse_config_being_purged
from statemachine.commands.origins import RowOrigin
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.origins import get_origin_of_new_item, is_controller_origin
from statemachine.state import State


def refuse_item_of_deleted_config(state: State, spec: AddWork, origin: RowOrigin | UnsetType) -> None:
    """Refuse an item that a controller chose before its config was deleted. A user's item may use the name again."""
    if is_config_deleted(state, spec.config):
        refuse_config_being_purged(state, spec.config)
        if is_controller_origin(get_origin_of_new_item(spec, origin)) and spec.gauntlet not in state.plans:
            raise build_deleted_config_error(spec.config)


def refuse_retry_of_deleted_resource(state: State, spec: AddWork) -> None:
    """Refuse to retry an item that is about to be purged, or whose template or project has been deleted."""
    refuse_config_being_purged(state, spec.config)
    template = state.template(spec.template)
    setting = f"template/{spec.template}" if template is None else f"project/{template.project}"
    if setting in state.tombstones and setting not in state.settings:
        raise Refused(
            Code.CONFLICT, f"cannot retry work item {spec.work!r}: {setting} has been deleted; create it again first"
        )

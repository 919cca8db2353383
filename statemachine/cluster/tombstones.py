"""Guards that keep late or automatic commands from bringing back a deleted config, template or sweep.

Tombstones exist only from feature level 5 on, so these guards have no effect at lower levels.
"""

from __future__ import annotations

from msgspec import UnsetType

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.origins import RowOrigin
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.origins import get_origin_of_new_item, is_controller_origin
from statemachine.schema.deletions import Tombstone
from statemachine.schema.work import SWEEP_TEMPLATE_PREFIX
from statemachine.state import State

#: The author of the settings that a profile creates.
SEED_AUTHOR = "bootstrap"
#: The jump in fencing tokens after a recovery. It exceeds the number that a cluster can issue after a backup.
RECOVERY_FENCE_JUMP = 1 << 32
SWEEP_RESOURCE_PREFIX = "sweep/"


def find_config_tombstone(state: State, config: str) -> Tombstone | None:
    return state.tombstones.get(f"config/{config}")


def list_config_tombstones(state: State) -> dict[str, Tombstone]:
    """Return the tombstones of configs by config name, including those of configs that exist again."""
    tombstones = sorted(state.tombstones.items())
    return {name.removeprefix("config/"): row for name, row in tombstones if name.startswith("config/")}


def is_config_deleted(state: State, config: str) -> bool:
    """Return whether a config was deleted and has not been created again."""
    exists = state.config(config) is not None or config in state.branches
    return not exists and find_config_tombstone(state, config) is not None


def refuse_config_being_purged(state: State, config: str) -> None:
    tombstone = find_config_tombstone(state, config)
    if tombstone is not None and tombstone.is_purging:
        raise Refused(Code.CONFLICT, f"config {config} is still being deleted; try again in a minute")


def refuse_sweep_being_purged(state: State, work_type: str) -> None:
    """Refuse to add, retry or depend on an item whose work type is that of a partly deleted sweep."""
    if SWEEP_RESOURCE_PREFIX + work_type in state.tombstones:
        raise Refused(Code.CONFLICT, f"the sweep {work_type} is still being deleted; try again in a minute")


def build_deleted_config_error(config: str) -> Refused:
    return Refused(Code.CONFLICT, f"config {config} has been deleted; create it again first")


def refuse_setting_of_deleted_resource(state: State, cmd: ChangeSetting) -> None:
    """Refuse to create a deleted setting from a profile, or a config whose old rows still exist."""
    tombstone = state.tombstones.get(cmd.name)
    if tombstone is None or cmd.name in state.settings:
        return
    refuse_config_being_purged(state, cmd.name.removeprefix("config/"))
    if cmd.by == SEED_AUTHOR:
        raise Refused(Code.CONFLICT, f"{cmd.name} has been deleted; seed with --include-deleted to create it again")


def refuse_item_of_deleted_config(state: State, spec: AddWork, origin: RowOrigin | UnsetType) -> None:
    """Refuse an item that a controller chose before its config was deleted. A user's item may use the name again."""
    if is_config_deleted(state, spec.config):
        refuse_config_being_purged(state, spec.config)
        if is_controller_origin(get_origin_of_new_item(spec, origin)) and spec.gauntlet not in state.plans:
            raise build_deleted_config_error(spec.config)


def refuse_retry_of_deleted_resource(state: State, spec: AddWork) -> None:
    """Refuse to retry an item that is about to be purged, or whose template or project has been deleted."""
    refuse_config_being_purged(state, spec.config)
    refuse_sweep_being_purged(state, spec.work_type)
    template = state.template(spec.template)
    setting = f"template/{spec.template}" if template is None else f"project/{template.project}"
    if spec.template.startswith(SWEEP_TEMPLATE_PREFIX):  # This template disappears with its project.
        setting = f"project/{spec.template.removeprefix(SWEEP_TEMPLATE_PREFIX)}"
    if setting in state.tombstones and setting not in state.settings:
        raise Refused(
            Code.CONFLICT, f"cannot retry work item {spec.work!r}: {setting} has been deleted; create it again first"
        )


def refuse_file_of_deleted_config(state: State, config: str) -> None:
    """Refuse a late upload for a deleted config, unless a user's work item has used the name again."""
    if not is_config_deleted(state, config):
        return
    refuse_config_being_purged(state, config)
    has_open_work = any(config in groups for groups in state.index.classes.values())
    if not has_open_work and config not in state.totals:
        raise build_deleted_config_error(config)


def was_config_deleted_since_restore(state: State, config: str) -> bool:
    """Return whether a config was deleted after the last restore. All of its orphans are then from before that."""
    tombstone = find_config_tombstone(state, config)
    restore_count = state.cluster.fence // RECOVERY_FENCE_JUMP
    return tombstone is not None and tombstone.fence // RECOVERY_FENCE_JUMP == restore_count


def refuse_orphan_of_deleted_config(state: State, digest: str, config: str, original_seq: int) -> None:
    """Refuse an orphan from before its config was deleted. `original_seq` is 0 if the orphan's age is unknown."""
    tombstone = find_config_tombstone(state, config)
    if tombstone is None:
        return
    refuse_config_being_purged(state, config)
    # A config that is missing here may have been created again after the backup.
    is_newer = original_seq > tombstone.seq or (not original_seq and not is_config_deleted(state, config))
    if was_config_deleted_since_restore(state, config) or not is_newer:
        raise Refused(
            Code.CONFLICT,
            f"file {digest[:12]} belongs to a deleted config named {config}; delete the remaining orphans with "
            "`ringrift-node artifacts purge`",
        )

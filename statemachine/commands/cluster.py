"""Cluster-wide commands: settings, pausing, voters and the feature level."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import BASE_LEVEL, CLOCK_GAPS, LARGE_SETTINGS, OLD_CLUSTER_UPGRADES
from statemachine.types import Id, Natural, Scope, Short, VoterInfo
from statemachine.versioned_structs import NarrowerBelowLevel

MAX_SETTING_CHARS, _MAX_EARLIER_SETTING_CHARS = 196_608, 65_536


def get_max_setting_chars(level: int) -> int:
    """Return the maximum length of a setting's JSON text at a feature level."""
    return MAX_SETTING_CHARS if level >= LARGE_SETTINGS else _MAX_EARLIER_SETTING_CHARS


class ChangeSetting(BaseCommand, frozen=True, tag="setting.change"):
    """Set a cluster setting to a JSON value, if the setting still has the expected version.

    An empty value removes the setting. It is refused unless the setting's group is removable, as machines are.
    """

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    name: Id
    value: Annotated[
        str,
        Meta(max_length=MAX_SETTING_CHARS),
        NarrowerBelowLevel(LARGE_SETTINGS, Annotated[str, Meta(max_length=_MAX_EARLIER_SETTING_CHARS)]),
    ]
    #: Use -1 to accept any current version.
    expected_version: int = -1
    by: Short = ""


class PauseCluster(BaseCommand, frozen=True, tag="cluster.pause"):
    """Pause or resume scheduling and the controllers. Reports and reads are still served during a pause."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    paused: bool
    reason: Short = ""


class ConfigureVoters(BaseCommand, frozen=True, tag="cluster.voters"):
    """Set the voters from this entry on. Only the Raft layer appends this command, and it is never refused."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    voters: Annotated[tuple[VoterInfo, ...], Meta(min_length=1, max_length=64)]
    #: The ID of the request for this change, or empty if the Raft layer only recorded details that it discovered.
    request: Short = ""


class RaiseFeatureLevel(BaseCommand, frozen=True, tag="cluster.feature"):
    """Raise the feature level to allow newer commands. Replicas that do not support the level become read-only."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    level: Annotated[int, Meta(ge=1, le=1000)]


class UpgradeOldCluster(BaseCommand, frozen=True, tag="cluster.upgrade"):
    """Raise the level of a cluster that is too old to operate. Only the leader and a restore issue this command.

    The nodes are not checked, because none can join with its new release before the upgrade.
    """

    required_level = OLD_CLUSTER_UPGRADES
    required_scope = Scope.ADMIN

    level: Annotated[int, Meta(ge=OLD_CLUSTER_UPGRADES, le=1000)]


class RecordAuditEvent(BaseCommand, frozen=True, tag="audit.record"):
    """Record an operator action that is not a command, such as a shutdown or a leadership transfer."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    by: Short
    act: Short
    target: Short = ""


class RecordWallTime(BaseCommand, frozen=True, tag="cluster.wall_time"):
    """Record the time on the leader's wall clock, which shows how long the cluster clock has stood still."""

    required_level = CLOCK_GAPS
    required_scope = Scope.ADMIN

    #: Unix milliseconds.
    wall_ms: Natural
    #: The last cluster time before the clocks moved apart.
    stopped_at_ms: Natural

"""The row type that records the deletion of a config, project, template or sweep."""

from __future__ import annotations

from msgspec import Struct


class Tombstone(Struct, frozen=True, gc=False):
    """The latest deletion of a name. The row remains after the name has been created again, except for a sweep."""

    #: `config/NAME`, `project/NAME`, `template/NAME` or `sweep/NAME`.
    resource: str
    #: Number of times that the name has been deleted.
    count: int
    #: The sequence number of the deletion. Rows of the deleted config had lower numbers.
    seq: int
    #: The last fencing token before the deletion, which shows whether the cluster has been restored since.
    fence: int
    #: Number of games of all deleted configs of this name, so that the cluster's game counter never decreases.
    games: int = 0
    #: For each rented node, when it last did useful work. The jobs that showed this may have been deleted.
    rented_use_ms: dict[str, int] = {}
    #: Whether finished work items and artifacts may remain. The name cannot be used until they have been deleted.
    is_purging: bool = False

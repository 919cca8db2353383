"""The row of a file."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import Since

#: the kind of files with weights of a heuristic, and the name of that player
HEURISTIC = "heuristic"

#: a holder whose name begins so is an object store: its files are got by the nodes that carry its name as a label
STORE = "store:"


class Artifact(Struct, frozen=True, gc=False):
    digest: str
    size_bytes: int
    kind: str
    config: str
    seq: int
    created_at_ms: int
    counts: dict[str, int] = {}
    holders: tuple[str, ...] = ()
    job: str = ""
    fence: int = 0
    name: str = ""
    #: digest of the model that made it (games), or that it was trained from (models)
    parent: str = ""
    #: holders that sent somebody other bytes; until they have read their copy again it does not count
    doubted: tuple[str, ...] = ()
    #: the version of the project whose program made it: the digest of a packed one, else the commit of a node's files
    version: Annotated[str | UnsetType, Since(3)] = UNSET

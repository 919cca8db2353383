"""Commands about files, and who has a copy."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import Base
from statemachine.types import MAX_COUNT, Counts, Digest, Id, Natural, Short


class AddHolder(Base, frozen=True, tag="artifact.hold"):
    """A peer has verified its own copy of a file."""

    digest: Digest
    peer: Id


class DropHolder(Base, frozen=True, tag="artifact.drop"):
    """A peer no longer has a file."""

    digest: Digest
    peer: Id


class ReleaseHolder(Base, frozen=True, tag="artifact.release"):
    """A peer asks to delete its copy. Refused while there are too few others; it deletes after the answer."""

    digest: Digest
    peer: Id


class DoubtHolder(Base, frozen=True, tag="artifact.doubt"):
    """A peer received wrong bytes from a holder. The holder reads its copy again."""

    digest: Digest
    holder: Id
    by: Id


class RequestSync(Base, frozen=True, tag="artifact.sync"):
    """Have every node check at once whether it should copy files."""

    reason: Short = ""


class RegisterArtifact(Base, frozen=True, tag="artifact.register"):
    """Make a file known that no job made (an imported model, an uploaded data set)."""

    digest: Digest
    size_bytes: Natural
    artifact_kind: Id
    config: Annotated[str, Meta(max_length=64)]
    peer: Id
    counts: Counts = {}


class AddGames(Base, frozen=True, tag="games.add"):
    """Count the games of a file that no job made for their config, once."""

    digest: Digest
    size_bytes: Natural
    config: Annotated[str, Meta(min_length=1, max_length=64)]
    peer: Id
    games: Annotated[int, Meta(ge=1, le=MAX_COUNT)]
    #: programs go by its ending
    name: Short = ""


class ForgetArtifact(Base, frozen=True, tag="artifact.forget"):
    """Drop a file that nothing needs any more; its holders then delete it."""

    digest: Digest
    reason: Short = ""


class RemoveArtifacts(Base, frozen=True, tag="artifact.remove"):
    """Drop files at an operator's request, and cancel the trainings of the loop that read them."""

    reason: Short
    digests: Annotated[tuple[Digest, ...], Meta(min_length=1, max_length=1000)]

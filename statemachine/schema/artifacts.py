"""The row type for artifacts."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.origins import RowOrigin
from statemachine.feature_levels import CODE_VERSIONS, ORIGINS
from statemachine.versioned_structs import SinceLevel

#: The artifact kind of heuristic weight files, and the name of the heuristic player.
HEURISTIC = "heuristic"

#: The artifact kind of game records, such as PGN or SGF files. They are viewed and downloaded, but never trained on.
RECORDS = "records"

#: The artifact kind of a packed directory with one subdirectory for each of some lines of a sweep.
SWEEP_RESULTS = "sweep_results"

#: The artifact kind of the directory that a training job leaves for the next one.
TRAINING_STATE = "training-state"

#: The artifact kind of the loss curves of a training job. The prefix keeps it apart from the kinds that users choose.
LOSS_CURVES = "ringrift-losses"

#: Precedes the ID of a job of another cluster in `Artifact.job`, because the ID may identify a different job here.
RECOVERED = "recovered:"

#: The prefix of holder names that denote object stores. Nodes that have the store's name as a label can access it.
STORE = "store:"

#: The count of a file from `QueueGames` that becomes 0 when a training job of the pipeline has read the file.
UNTRAINED_GAMES = "untrained_games"

#: The count of the games in later outputs that were identical to a file.
DUPLICATE_GAMES = "duplicate_games"

#: The part of that count which other self-play jobs wrote, and which the config's total therefore does not include.
DEDUCTED_GAMES = "deducted_games"

#: The count that marks a games file whose node was excluded from self-play. Training does not read such a file.
EXCLUDED_GAMES = "excluded_games"
#: The count of such a file that holds the cluster's newest `seq` at the time of the exclusion.
EXCLUDED_SEQ = "excluded_seq"


class Artifact(Struct, frozen=True, gc=False):
    """A file that the cluster stores and replicates, identified by its digest."""

    digest: str
    size_bytes: int
    #: The artifact kind, such as `games` or `model`.
    kind: str
    config: str
    seq: int
    created_at_ms: int
    #: Counts that describe the contents, such as the number of games.
    counts: dict[str, int] = {}
    #: The nodes and object stores that have a copy.
    holders: tuple[str, ...] = ()
    #: The job that produced the file, if any.
    job: str = ""
    #: The fencing token of that job.
    fence: int = 0
    name: str = ""
    #: The digest of the model that played these games, or from which this model was trained.
    parent: str = ""
    #: Holders that served corrupt data. Their copies do not count until they have been verified again.
    doubted: tuple[str, ...] = ()
    #: The code version that produced the file: the digest of an uploaded version, or the commit of a node's own files.
    version: Annotated[str | UnsetType, SinceLevel(CODE_VERSIONS)] = UNSET
    #: Who created the file, and why. Omitted before feature level 6.
    origin: Annotated[RowOrigin | UnsetType, SinceLevel(ORIGINS)] = UNSET
    # A sixteenth field, even an omitted one, would widen the MessagePack header and change the digests of stored logs.

    @property
    def node(self) -> str:
        """The node that played the games of this file, or empty if that was not recorded."""
        return self.origin.node if self.origin else ""

    @property
    def is_excluded(self) -> bool:
        return EXCLUDED_GAMES in self.counts

    @property
    def awaits_training(self) -> bool | None:
        """Whether training has yet to read the games that `QueueGames` has added, or None for any other file."""
        is_queued = UNTRAINED_GAMES in self.counts and "games" in self.counts and not self.job
        return self.counts[UNTRAINED_GAMES] > 0 if is_queued else None

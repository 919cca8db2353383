"""Why a voter refuses to start, or stops. Each message is a sentence for the operator."""

from __future__ import annotations

#: what to do with a voter whose files are damaged, which only reading them shows; other voters have all of it
REPAIR = (
    "if other voters run: `ringrift-node voters remove` with this voter's name, move its raft directory away, start it "
    "again and run `ringrift-node voters add`; if it is the only voter, remove nothing: "
    "`ringrift-node raft recover --accept-damage` goes on with what can still be read"
)


class RaftError(Exception):
    """Base of the errors of this package."""


class PortTaken(RaftError):  # noqa: N818
    """Another process listens on the raft address, or this machine does not have the address."""


class DataDirLocked(RaftError):  # noqa: N818
    """Another process uses the data directory."""


class MembersContradict(RaftError):  # noqa: N818
    """The node id is not the one the data directory was made for."""


class Removed(RaftError):  # noqa: N818
    """This node is not a voter (any more): the cluster decided so, and this log is of no further use."""


class JournalDamaged(RaftError):  # noqa: N818
    """The journal or a snapshot was read, and what it says cannot be trusted."""


class JournalUnused(RaftError):  # noqa: N818
    """Nothing was ever written to the journal: the first start of its node was cut short."""


class DiskFailed(RaftError):  # noqa: N818
    """The disk cannot do what is asked; its cause is a `DiskTrouble`, which says nothing about what the disk holds.

    A write or fsync that failed is never repeated on the open file: what is on disk is unknown.
    """


class Diverged(RaftError):  # noqa: N818
    """A peer asks for something that only a log other than ours can lead to."""


class DiskLost(RaftError):  # noqa: N818
    """The cluster knows this voter by a log that is no longer here."""

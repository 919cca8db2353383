"""The messages between the command line and the program that converts game records, `executors.workloads._records`.

The program reads one request from standard input, and writes one message per line to standard output.
"""

from __future__ import annotations

from msgspec import Struct

SHARD_SUFFIX = ".npz"
SGF, PGN, MOVE_LINES = ".sgf", ".pgn", ".txt"
#: The extensions of the formats that games are converted from and to.
RECORD_SUFFIXES = (SGF, PGN, MOVE_LINES)
#: The metric in which the built-in trainer lists the input files that it has omitted, separated by spaces.
UNREADABLE_FILES_METRIC = "unreadable_files"


class Game(Struct, frozen=True):
    """The values of the built-in programs' options --config and --openspiel."""

    key: str
    openspiel: str = ""


class ImportRequest(Struct, frozen=True, tag=True):
    """Convert the records of several sources to shards. A source is a file, or the files of one directory."""

    game: Game
    #: A file name need not be valid UTF-8.
    sources: list[list[bytes]]
    #: A file with the fingerprints of the games that were imported earlier, as little-endian 64-bit integers.
    fingerprint_file: str
    #: The program overwrites this file with the next shard when it has read another line from standard input.
    shard_file: str


class VerifyRequest(Struct, frozen=True, tag=True):
    """Read shards as training does."""

    game: Game
    files: list[str]


class ExportRequest(Struct, frozen=True, tag=True):
    """Write the games of shards to one file, in the format of `suffix`."""

    game: Game
    config: str
    #: Each shard, with the name of the model that played its games, if that is known.
    players_by_file: dict[str, str]
    suffix: str
    out_file: str


class Progress(Struct, frozen=True, tag=True):
    #: The bytes of input files that have been read.
    read_bytes: int


class ShardReady(Struct, frozen=True, tag=True):
    games: int


class SourceReport(Struct, tag=True):
    """The outcome for the next source or file of the request."""

    games: int = 0
    #: The number of skipped games, and the first such game, by reason.
    left_out: dict[str, int] = {}
    examples: dict[str, str] = {}
    #: The reason why a single file could not be read to its end.
    error: str = ""

    def count_skipped(self, reason: str, example: str) -> None:
        self.left_out[reason] = self.left_out.get(reason, 0) + 1
        if reason not in self.examples:
            self.examples[reason] = example.encode(errors="replace").decode()


Request = ImportRequest | VerifyRequest | ExportRequest
Message = Progress | ShardReady | SourceReport

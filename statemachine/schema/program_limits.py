"""Row types for what the programs of a config have shown that they can handle."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class SizeLimit(Struct, frozen=True, gc=False):
    """An upper limit on an automatic size, with the failure that caused the limit."""

    size: int
    failed_size: int
    #: The work item that failed.
    work: str
    error_class: str
    #: From this time on, a successful job raises the limit.
    raise_at_ms: int
    #: Whether a job has succeeded since the failure.
    has_worked: bool = False


class SizeHistory(Struct, frozen=True, gc=False):
    """The results of a program with one automatic size."""

    #: A checksum of the program's code, parameters and resources. Failures count only for this program.
    program: int
    #: The largest size that is known to work, or 0.
    working_size: int = 0
    #: A node on which a larger size has failed, or empty.
    failed_on: str = ""
    #: The number of times that limiting the size has ended a failure.
    confirmed_failures: int = 0
    limit: SizeLimit | None = None


class MemoryCapacity(Struct, frozen=True, gc=False):
    """The number of games that fit into the memory of a trainer that omits further games."""

    games: int
    #: The measurement before `games`.
    previous_games: int
    #: The reserved memory of each training process, or 0 if no memory is reserved.
    process_bytes: int


class OmittedGames(Struct, frozen=True, gc=False):
    """The games files in a range of sequence numbers, which training omits because a stage has failed with them."""

    after_seq: int
    last_seq: int
    #: The work item that failed.
    work: str


class TrialStep(StrEnum):
    OMIT_NEW = "omit_new"
    OMIT_ALL = "omit_all"
    #: Training has succeeded with only the fresh games, and now omits only the new games again.
    RETRY_OLD = "retry_old"
    OMIT_ALL_AGAIN = "omit_all_again"


class OmissionTrial(Struct, frozen=True, gc=False):
    """A search for the games that make a stage fail."""

    #: The games from which no model had learned when the trial began.
    new_games: OmittedGames
    step: TrialStep
    #: The sequence number at which the step began. Older items have read other games.
    step_seq: int
    #: The checksum of the program that failed, as in `SizeHistory`. None suspends the trial until the next failure.
    program: int | None


class ProgramLimits(Struct, frozen=True, gc=False):
    """The limits and the failures of the programs of one config or branch."""

    #: By size: `window_games`, `steps`, `games_per_job`, `groups_per_job` or `simulations`.
    sizes: dict[str, SizeHistory] = {}
    memory: MemoryCapacity | None = None
    #: The largest recent window, and when it was last updated. Retention follows a smaller window only slowly.
    peak_window_games: int = 0
    peak_at_ms: int = 0
    #: The number of times that training, or a stage before or after it, has failed permanently since the last model.
    failed_generations: int = 0
    #: The work item of the latest such failure.
    failed_work: str = ""
    #: The new games of the completed training jobs whose later stages have not produced a model.
    games_without_model: int = 0
    #: The total of games up to which self-play continues despite the failures, for an attempt with fresh games, or 0.
    fresh_games_until: int = 0
    #: The number of such fresh generations since the last model.
    fresh_generations: int = 0
    #: The sequence number of the item that produced the last model. No model has learned from newer files.
    trained_seq: int = 0
    trial: OmissionTrial | None = None
    #: The games whose omission has ended earlier failures.
    omitted_games: tuple[OmittedGames, ...] = ()

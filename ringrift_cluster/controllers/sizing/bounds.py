"""The bounds that can decide an automatic size, and a value that remembers its bound."""

from __future__ import annotations

from enum import Enum, unique
from typing import NamedTuple


@unique
class Bound(Enum):
    """The value is the reason that `configs show` prints."""

    UNMEASURED = "not measured yet"
    KEPT = "the last chosen value"
    PARENT = "follows the parent"
    INITIAL = "the initial value"
    AGE = "follows the config's age"
    UPLOAD = "hides a slow upload"
    BUDGET = "fits a branch's budget"
    START_UP = "hides the start-up"
    BUSY_SLOTS = "keeps every slot busy"
    TRAINER_SPEED = "follows the trainer's speed"
    TRAINER_LIMIT = "the trainer's limit"
    TIMEOUT = "fits the timeout"

    SHORTEST_JOB = "the shortest useful job"
    COMPLETION_RATE = "limits the rate of results"
    SEARCH_BATCH = "fills the search's batches"
    LOSSES = "machines are lost often"
    PAUSE_LIMIT = "a pause limit is near"
    LONGEST_JOB = "the longest job"
    LARGEST_JOB = "the largest job for this config"

    LOADING = "hides the loading of the window"
    HALF_WINDOW = "half of the window"
    LONGEST_GENERATION = "the longest generation"
    FIXED_SIZE = "fits a fixed size"
    WHOLE_GENERATION = "holds a whole generation"

    FIRST_TRAINING = "covers the first training job"
    TRAINING_TIME = "plays on during training"
    NEW_TRAINING_NODE = "training moves to another node"
    BACKLOG = "earlier games are waiting"

    ONE_SAMPLE = "one sample per position"
    HALF_TEST = "half of a gating test"

    UNPROVEN_DEPTH = "twice the depth that has worked"
    FAILURE = "a larger value has failed"
    MAX_SIMULATIONS = "max_simulations"


class Choice(NamedTuple):
    """A size, and the bound that decided it. If two bounds are equal, the earlier one decides."""

    value: float
    bound: Bound

    def at_least(self, value: float, bound: Bound) -> Choice:
        return Choice(value, bound) if value > self.value else self

    def at_most(self, value: float, bound: Bound) -> Choice:
        return Choice(value, bound) if value < self.value else self

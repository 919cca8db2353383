"""Collects the violated assertions of one run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from tests.simulation.cluster.units import HOUR_MS


class Rule(StrEnum):
    """The assertions of the simulation."""

    #: Training continues from the line that the operator chose, and its models can be promoted.
    TRAINING = "training"
    #: No needed file leaves an intact disk.
    FILES = "files"
    #: Old games and models stay while there is room and within their limits, and imports stay for good.
    OLD_FILES = "old_files"
    #: A job waits while its transfer advances, and no node is penalized for another node's link.
    TRANSFERS = "transfers"
    #: A file is copied if there is a place for it. Otherwise the status says so, and for a model also an alert.
    COPIES = "copies"
    #: A model is safe before its job completes, and reachable when it is promoted. The wait costs no finished job.
    RESULTS = "results"
    #: Torn checkpoints neither displace the last complete one nor fail their item.
    CHECKPOINTS = "checkpoints"
    #: A stopped job publishes only work that is declared as partial, and loses no such work.
    STOPS = "stops"
    #: A replica that is restored from a snapshot stays identical.
    REPLICAS = "replicas"
    #: A follower receives no secret value, and a voter keeps every value that is in use.
    SECRETS = "secrets"
    #: After the faults, every config produces a model again.
    PROGRESS = "progress"
    #: The pipeline continues within minutes without an unreachable machine and its files.
    RECOVERY = "recovery"
    #: One result of an item counts, only permitted jobs overlap, and a replacement costs no attempt and no progress.
    REPLACEMENTS = "replacements"
    #: A stage that is announced is queued, and a stage with an obstacle is not.
    ANNOUNCEMENTS = "announcements"
    #: A config that stands still beside an idle machine raises an alert, and a config that advances does not.
    STALLS = "stalls"
    #: While promotions are manual, no controller replaces a champion or drops the newest candidate that has passed.
    PROMOTIONS = "promotions"
    #: A failed stage raises an alert, which ends with its success or a dismissal. So does a long automatic GPU drain.
    ALERTS = "alerts"
    #: Spending is bounded and reported.
    SPENDING = "spending"
    #: No token, machine or running test is left behind.
    LEFTOVERS = "leftovers"
    #: All games of a test have the same conditions, and its referee is retained.
    CONDITIONS = "conditions"
    #: Neither a bad node nor voided games decide a test.
    VERDICTS = "verdicts"
    #: A node that plays worthless games leaves self-play and the training window, and a sound node never does.
    DEVIATIONS = "deviations"
    #: The stored periods as champion are the ones that happened.
    HISTORY = "history"
    #: Ages are real time, although the cluster clock stands still in elections, stops and restores.
    AGES = "ages"
    #: A job gets the GPU that it requires, and corrected requirements reach the pipeline's items.
    REQUIREMENTS = "requirements"
    #: An item loses no attempt to an unsuitable node or despite progress, and a broken program quarantines no node.
    RETRIES = "retries"
    #: Each line of a sweep has one outcome of its own, runs again only with a reason, and holds up no other line.
    SWEEPS = "sweeps"
    #: A deleted config stays deleted, takes nothing else with it, and starts over from nothing.
    DELETION = "deletion"
    #: A paused config starts no pipeline job, and a limit pauses its config exactly once.
    PAUSES = "pauses"
    #: A network grows only after a stall and a win, and within its budget.
    GROWTH = "growth"
    #: The head keeps healthy training, and collapses and alerts agree with the true strengths.
    LEARNING = "learning"
    #: Windows and generations suit the trainer's true memory and start-up.
    SIZES = "sizes"
    #: Self-play neither leaves machines idle nor runs far ahead, and a collapsed model neither plays nor is trained on.
    PACING = "pacing"
    #: The feature level rises when it is due and not before, and an upgrade deletes no output that was permanent.
    UPGRADES = "upgrades"
    #: The state is consistent, and no transition or controller fails.
    CONSISTENCY = "consistency"


@dataclass(frozen=True, slots=True)
class Finding:
    rule: Rule
    at_ms: int
    description: str

    def __str__(self) -> str:
        return f"{self.at_ms / HOUR_MS:6.2f} h  {self.rule}: {self.description}"


class Findings:
    """The first violation of each rule. Later violations usually have the same cause."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self.by_rule: dict[Rule, Finding] = {}

    def report(self, rule: Rule, description: str) -> None:
        self.by_rule.setdefault(rule, Finding(rule, self._now_ms(), description))

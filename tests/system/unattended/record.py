"""The record of a run: the faults, and the observations from which the checks judge the cluster."""

from __future__ import annotations

from msgspec import Struct

from tests.system.real_fleet.record import Record as FleetRecord

#: The `version` of the project after its edit.
EDITED_VERSION = 2


class Fault(Struct):
    """One fault of one machine. All times in a record are those of the host's wall clock."""

    kind: str
    machine: str
    started_s: float
    duration_s: float


class Usage(Struct, frozen=True):
    """The resources of one node process."""

    machine: str
    pid: int
    memory_bytes: int
    open_files: int
    threads: int


class ConfigSample(Struct, frozen=True):
    #: The generation of the newest model.
    generation: int
    #: The digests of all champions so far, oldest first.
    champions: tuple[str, ...]
    #: Whether a machine has an intact file of the champion.
    has_champion_file: bool
    #: The generation of the newest model that has a training state, and the number of training jobs that the file of
    #: that state has counted. The number is None if no machine has the file.
    state_generation: int = 0
    state_trainings: int | None = 0


class Sample(Struct, frozen=True):
    """The answers of the cluster, and the facts on the machines."""

    at_s: float
    #: The kind and the sentence of each alert.
    alerts: tuple[tuple[str, str], ...] = ()
    #: The cluster's division of the machine time, in percent.
    accounts: dict[str, float] = {}
    configs: dict[str, ConfigSample] = {}
    usages: tuple[Usage, ...] = ()
    #: The cluster's bill since its start, and the price of the same time according to the provider's ledger.
    bill_cents: float = 0.0
    rent_cents: float = 0.0


class Record(Struct, kw_only=True):
    #: The outage of this record is the loss of the quorum. Jobs and events name machines instead of node IDs, and
    #: their times include the time in which the cluster's clock stood still.
    fleet: FleetRecord
    #: The number of workers that the hourly budget pays for.
    budget_workers: int
    #: When the last node had the new release, and when the feature level was first seen to have risen.
    upgraded_s: float = 0.0
    raised_s: float = 0.0
    #: The period of the faults.
    from_s: float = 0.0
    to_s: float = 0.0
    faults: list[Fault] = []
    #: The fault of the worker that plays nonsense.
    nonsense: Fault | None = None
    #: When `projects update` had uploaded the edit.
    edited_s: float = 0.0
    #: The samples begin before the upgrade.
    samples: list[Sample] = []
    #: The time, the words and the error of each command that failed.
    command_errors: list[str] = []
    #: For each training job that delivered a model after the upgrade, whether its loss curve was readable at the end.
    has_loss_curve: dict[str, bool] = {}

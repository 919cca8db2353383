"""Row types for the measured durations of a config's jobs, and for the division of its machine time."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import (
    AUTOMATIC_DEPTH,
    OUTPUT_UPLOADS,
    PROGRAM_LIMITS,
    SPEED_GROUPS,
    STEADY_START_UPS,
    TRAINING_OVERHEAD,
    TRAINING_SETUPS,
)
from statemachine.schema.program_limits import ProgramLimits
from statemachine.versioned_structs import SinceLevel


class JobSample(Struct, frozen=True, gc=False):
    """The size and the duration of a completed job."""

    #: Number of games or optimizer steps.
    size: int
    #: The time from the assignment to the start of the program, and the time for uploading a model.
    prepare_ms: int
    #: The rest of the time until the job's result.
    run_ms: int
    #: The time in which a trainer with a step schedule loaded its window. It is not part of `run_ms`.
    load_ms: Annotated[int | UnsetType, SinceLevel(TRAINING_OVERHEAD)] = UNSET
    #: The part of `run_ms` in which such a trainer took its steps, if it has reported that time.
    step_ms: Annotated[int | UnsetType, SinceLevel(STEADY_START_UPS)] = UNSET


class WeightedJobs(Struct, frozen=True, gc=False):
    """Sums over completed jobs, in thousandths. Each further job reduces the weight of the earlier jobs."""

    count: int = 0
    size: int = 0
    run_ms: int = 0


class Timing(Struct, frozen=True, gc=False):
    """The measurements from which the duration of a job is estimated, as a fixed part and a part per unit of size."""

    #: `games` or `steps`.
    unit: str
    #: A small job, whose duration is mostly the fixed part.
    smallest: JobSample
    #: The latest jobs, oldest first.
    recent: tuple[JobSample, ...]
    weighted: WeightedJobs
    #: The fixed part of `run_ms`. None until a job reports `step_ms`, or jobs of sufficiently different sizes complete.
    fixed_ms: int | None
    at_ms: int


class TimeAccount(Struct, frozen=True, gc=False):
    """The machine time of one kind of job. Each training job reduces the weight of all earlier jobs."""

    machine_ms: int = 0
    #: The part of `machine_ms` in which programs started.
    start_ms: int = 0
    #: The weighted number of self-play games, or of training jobs, in thousandths.
    count_milli: int = 0


class TrainingSetup(Struct, frozen=True, gc=False):
    """The properties of a training job on which the duration of its steps depends."""

    #: The number of GPUs on all its nodes.
    gpus: int
    #: The job's parameter of this name, if any. A waiting item gets a new number of GPUs, but keeps its batch size.
    batch_size: str


class PipelineTimings(Struct, frozen=True, gc=False):
    """The measurements of the pipeline jobs of one config or branch."""

    config: str
    #: By speed group. The first group of a device has its name: that of a GPU, `cpu`, or `worker NAME`.
    selfplay: dict[str, Timing] = {}
    #: A training job, together with its stages before and after training.
    training: Timing | None = None
    matches: Timing | None = None
    selfplay_time: TimeAccount = TimeAccount()
    training_time: TimeAccount = TimeAccount()
    #: The matches that each generation needs: baseline checks, and gating tests on which self-play depends.
    required_match_time: TimeAccount = TimeAccount()
    #: The other gating tests, and regression checks.
    routine_match_time: TimeAccount = TimeAccount()
    rating_time: TimeAccount = TimeAccount()
    #: How long the last generation waited for the second copy of its model and its training state.
    training_upload_ms: Annotated[int | UnsetType, SinceLevel(OUTPUT_UPLOADS)] = UNSET
    limits: Annotated[ProgramLimits | UnsetType, SinceLevel(PROGRAM_LIMITS)] = UNSET
    #: The key in `selfplay`, by device and node.
    speed_groups: Annotated[dict[str, dict[str, str]] | UnsetType, SinceLevel(SPEED_GROUPS)] = UNSET
    #: The node of the latest job in `training`.
    training_node: Annotated[str | UnsetType, SinceLevel(SPEED_GROUPS)] = UNSET
    #: The GPUs and the batch size of the jobs in `training`. Unset if they had neither.
    training_setup: Annotated[TrainingSetup | UnsetType, SinceLevel(TRAINING_SETUPS)] = UNSET
    #: The search depth to which the config's self-play speeds refer. If set, sizes in `selfplay` are games times depth.
    simulations: Annotated[int | UnsetType, SinceLevel(AUTOMATIC_DEPTH)] = UNSET

    @property
    def accounts(self) -> tuple[TimeAccount, ...]:
        return (
            self.selfplay_time,
            self.training_time,
            self.required_match_time,
            self.routine_match_time,
            self.rating_time,
        )

"""Training jobs in an in-memory cluster, with loss values on the node's disk."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import sha256
from pathlib import Path

from executors.tracking.run_directories import FOLDER, get_run_directory
from executors.tracking.tensorboard import ScalarPoint, encode_file_header, encode_points
from statemachine.commands.jobs import CompleteJob, LossFile
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.types import Output

LOSS_FILE_CONTENTS = encode_points(ScalarPoint(step, 1e9 + step, {"loss": 4 - step}) for step in range(4))
LOSS_FILE = LossFile(sha256(LOSS_FILE_CONTENTS).hexdigest(), len(LOSS_FILE_CONTENTS))


def training_work_id(config: str, generation: int) -> str:
    """Return the ID of the training loop's work item for a generation."""
    return f"training-{config}-g{generation}-0"


def start_training_job(run: Callable[..., Sequence[object]], config: str, generation: int, node: str) -> CompleteJob:
    """Start a training job on a node and return the command that completes it. `run` commits commands."""
    work = training_work_id(config, generation)
    _, granted = run(
        AddWork(work=work, work_type="training", config=config),
        ClaimWork(claim=work, peer=node, work_types=("training",)),
    )
    assert isinstance(granted, list)
    model = Output("model.pt", f"{generation:064x}", 10, "model")
    return CompleteJob(granted[0]["job"], granted[0]["fence"], outputs=(model,))


def add_losses(data_dir: Path, config: str, generation: int, points: Sequence[ScalarPoint]) -> None:
    """Record loss values for a training job."""
    run = get_run_directory(data_dir / FOLDER, config, training_work_id(config, generation))
    run.mkdir(parents=True, exist_ok=True)
    with (run / "events.out.tfevents.1.a").open("ab") as file:
        file.write((b"" if file.tell() else encode_file_header(points[0].at_s)) + encode_points(points))

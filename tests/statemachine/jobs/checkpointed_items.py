"""Reports about the jobs and checkpoints of one item."""

from __future__ import annotations

from typing import Any

from statemachine import queries
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.jobs import FailJob
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.work import Work
from tests.support.state_machine import (
    add_work,
    assign_work,
    define_template,
    digest_of,
    given,
    join_node,
    start_job,
)

NODES = ("a", "b", "c")


def contents_of(name: str) -> CheckpointContents:
    """Checkpoints are named `SAVE`, `SAVE+TEXT` if text files differ, and `SAVE/LOG` if only logs differ."""
    files = name.partition("/")[0]
    return CheckpointContents(files, files.partition("+")[0])


class Item:
    """Reports about the jobs of the item `w`, as an agent does."""

    def __init__(self, max_attempts: int = 3, level: int = SUPPORTED_FEATURE_LEVEL, **fields: Any) -> None:
        nodes = (join_node(name) for name in NODES)
        item = add_work("w", max_attempts=max_attempts, **fields)
        self.cluster = given(define_template(), *nodes, item, level=level)
        self.names = {"": ""}
        self.directory = ""

    @property
    def row(self) -> Work:
        return self.cluster.state.work["w"]

    @property
    def key(self) -> tuple[str, int]:
        job = self.cluster.job("w")
        return job.job, job.fence

    @property
    def kept(self) -> set[str]:
        return {self.names[digest] for digest in self.cluster.state.artifacts}

    def wait(self, duration_ms: int) -> None:
        self.cluster.advance_time(duration_ms, beating=NODES)

    def start(self, node: str = "a", *, restores: str | None = None, finds: str = "") -> str:
        """Start the next job, and return the checkpoint that the cluster offers to it."""
        self.wait(max(self.row.ready_at_ms - self.cluster.state.now_ms, 0))
        self.cluster.apply_steps(assign_work("w", node))
        (assignment,) = queries.node_job_assignments(self.cluster.state, node)
        offered = self.names[assignment.checkpoint.digest if assignment.checkpoint else ""]
        restored = offered if restores is None else restores
        self.directory = finds or restored
        if self.row.checkpoints or self.directory:
            digest = digest_of(restored) if restored else ""
            self.cluster.apply_steps(ReportResume(*self.key, digest, contents_of(self.directory)))
        self.cluster.apply_steps(start_job("w"))
        return offered

    def save(self, *names: str, final: bool = False) -> None:
        for name in names:
            self.names[digest_of(name)] = self.directory = name
            self.cluster.apply_steps(SaveCheckpoint2(*self.key, digest_of(name), 5, contents_of(name), final))

    def fail(self, leaves: str = "", error_class: str = "user", exit_code: int = 1, error: str = "error") -> None:
        if leaves or self.directory:
            self.save(leaves or self.directory, final=True)
        self.cluster.apply_steps(FailJob(*self.key, error_class, error, exit_code))

    def kill(self, leaves: str) -> None:
        self.fail(leaves, exit_code=137)

"""The ways in which a stopped program ends. The agent's code judges the files that the program leaves."""

from __future__ import annotations

import json
import signal
import tempfile
from pathlib import Path
from typing import NamedTuple

import msgspec

from executors.jobs.job_dir import JobDir
from executors.process.shim_client import ExitRecord, OutputAfterStop
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Failure, Success
from statemachine.schema.work import Work
from statemachine.settings.templates import OutputRule, Template


class Ending(NamedTuple):
    name: str
    record: ExitRecord
    #: The value of `stopped` in the program's result.json, or None if it writes none and has a `partial` rule.
    declares_stop: bool | None
    #: The work types whose result the manual promises to keep.
    kept_work_types: tuple[str, ...] = ()


_BOTH_TYPES = ("selfplay", "training")
_EXITED = ExitRecord(0, 0, "stop", after_stop=OutputAfterStop(wrote_result=True))
_TERMINATED = ExitRecord(0, signal.SIGTERM, "stop", after_stop=OutputAfterStop())
_KILLED = ExitRecord(0, signal.SIGTERM, "stop", after_stop=OutputAfterStop(wrote_result=True, was_killed=True))

FINISHED = Ending("finished before its stop", ExitRecord(0, 0, "exited"), False, _BOTH_TYPES)
DECLARED = Ending("declared partial result", _EXITED, True, _BOTH_TYPES)
TORN_SAVE = Ending("stop during a save", _TERMINATED, False)
TORN_PARTIAL_FILE = Ending("stop with a partial rule", _TERMINATED, None, ("selfplay",))
#: The endings of a program that has not finished.
ENDINGS = (
    DECLARED,
    TORN_SAVE,
    TORN_PARTIAL_FILE,
    Ending("undeclared partial result", _EXITED, False),
    Ending("kill after a partial result", _KILLED, True),
)


def judge_ending(work: Work, ending: Ending) -> Success | Failure:
    """Write the directory of a stopped self-play or training job, and return the agent's verdict."""
    kind = "games" if work.spec.work_type == "selfplay" else "model"
    rule = OutputRule("output", kind, partial=ending.declares_stop is None)
    with tempfile.TemporaryDirectory() as data_dir:
        folder = JobDir(Path(data_dir), "job", 1, "work")
        folder.out.mkdir(parents=True)
        (folder.out / rule.glob).write_text("content")
        (folder.path / "exit.json").write_bytes(msgspec.json.encode(ending.record))
        if ending.declares_stop is not None:
            result = {"outputs": [{"path": rule.glob, "kind": kind}], "stopped": ending.declares_stop}
            (folder.path / "result.json").write_text(json.dumps(result))
        return determine_job_outcome(folder, work, Template(("program",), outputs=(rule,)), "asked", bytes)

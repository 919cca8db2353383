"""API types for a trial run of a job template, and for the events that it streams."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Raw, Struct

from executors.types import Progress, Report
from statemachine.quantities import SECONDS
from statemachine.types import Id


class Try(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to run a job template once as a trial, outside the work queue."""

    #: The template, in the format of a template/NAME setting.
    template: Raw
    #: Default: the node that receives the request.
    node_id: Id | None = None
    #: The values of the template's parameters.
    params: dict[str, str] = {}
    #: The path of each input on the node that runs the trial, by input name.
    inputs: dict[str, str] = {}
    config: Annotated[str, Meta(max_length=64)] = ""
    #: Stop the process after this time, as the cluster stops a job. 0 lets it run to completion.
    stop_after_seconds: Annotated[float, Meta(ge=0, le=86_400), SECONDS] = 0.0
    #: Time between SIGTERM and SIGKILL, unless the template specifies it.
    grace_seconds: Annotated[float, Meta(ge=0, le=3_600), SECONDS] = 60.0


class Started(Struct, frozen=True, tag="started"):
    node_id: str
    #: The trial's directory on that node. It is kept until the node's next trial.
    folder: str
    argv: tuple[str, ...]
    #: Set if the node has fewer usable GPUs than the template needs.
    warning: str = ""


class Advanced(Struct, frozen=True, tag="progress"):
    progress: Progress


class Ended(Struct, frozen=True, tag="ended"):
    """The report of a finished trial run, and the last lines of the process's output."""

    report: Report
    stdout: str
    stderr: str


class NotTried(Struct, frozen=True, tag="not_tried"):
    """The trial run could not be started."""

    detail: str


Seen = Started | Advanced | Ended | NotTried

"""Builds the request of a user's command, which is either a command of `run` or a line of a sweep."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.sweeps import AddLines
from statemachine.commands.work import DEFAULT_COMMAND_TIMEOUT_MS, AddWork, RunCommand
from statemachine.errors import Code, Refused
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.fixed_versions import choose_version


def build_command_spec(
    state: State, cmd: RunCommand | AddLines, *, work: str, work_type: str, template: str, version: str = ""
) -> AddWork:
    """Return the request of a command, which runs `version` or else the selected version of its project."""
    if cmd.project and state.project(cmd.project) is None:
        raise Refused(Code.NOT_FOUND, f"project {cmd.project!r} does not exist; add it, or specify another project")
    return AddWork(
        work=work,
        work_type=work_type,
        priority=cmd.priority,
        template=template,
        needs=cmd.needs,
        max_attempts=1,
        timeout_ms=cmd.timeout_ms,
        at_ms=cmd.at_ms,
        version=choose_version(state, cmd.project, requested=version),
    )


def match_default_timeout(existing: Work, spec: AddWork) -> AddWork:
    """Return a repeated request as it was stored. Earlier feature levels and clients state the default time limit."""
    if {existing.spec.timeout_ms, spec.timeout_ms} == {0, DEFAULT_COMMAND_TIMEOUT_MS}:
        return replace(spec, timeout_ms=existing.spec.timeout_ms)
    return spec

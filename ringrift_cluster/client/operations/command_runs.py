"""Operations that run a command on the cluster."""

from __future__ import annotations

from executors.pacing import PollTimer
from ringrift_cluster.client.operations.operation import OperationGroup, fill_in_missing_id, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, Wait
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.command_runs import CommandStatus, NewCommand, QueuedCommand


class CommandOperations(OperationGroup):
    @operation
    def run_command(self, command: NewCommand) -> Flow[QueuedCommand]:
        """Queue a command that runs at most once. An ID is generated if none is given, so that retries are safe."""
        return self.session.send(fill_in_missing_id(self.session, command, "work_id", "run"))

    @operation
    def command_status(self, work_id: str, view: View = View()) -> Flow[CommandStatus]:
        """Return the status of a command. Pass its `job` to `job_log` to read the command's output."""
        return self.session.get(build_resource_path("commands", work_id), CommandStatus, view)

    @operation
    def wait_for_command(self, work_id: str, *, poll_s: float = 0.5) -> Flow[CommandStatus]:
        """Wait until a command has finished, and return its status. A failed command raises no exception.

        `poll_s` is the longest pause between two requests.
        """
        timer = PollTimer(poll_s, self.session.read_clock)
        while True:
            status = yield from self.session.get(build_resource_path("commands", work_id), CommandStatus)
            if status.finished:
                return status
            yield Wait(timer.compute_pause_s())

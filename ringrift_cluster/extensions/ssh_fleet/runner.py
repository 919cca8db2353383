"""Runs SSH requests on several machines in parallel, and reports the results through a callback."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from ringrift_cluster.extensions.ssh_fleet.accepted_host_keys import AcceptedHostKeys
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.ssh import (
    MachineConnection,
    MachineFailed,
    SshAccessOptions,
    SshMachineConnection,
    fetch_host_key_if_unknown,
)
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.protocol.fleet import Fleet

#: Default limit of simultaneous SSH connections.
MAX_PARALLEL = 20


async def run_on_machines[ConnectionT: MachineConnection, ResultT, FailureT](
    names: Sequence[str],
    connect: Callable[[str], Awaitable[ConnectionT]],
    action: Callable[[str, ConnectionT], Awaitable[ResultT]],
    on_failure: Callable[[str, MachineFailed], FailureT],
    max_parallel: int,
) -> dict[str, ResultT | FailureT]:
    """Connect to each machine and run an action on it, with at most `max_parallel` open connections.

    Return the results in the order of `names`. If the login or the action raises MachineFailed, the other machines
    continue, and the machine's result is that of `on_failure`.
    """
    slots = asyncio.Semaphore(max_parallel)

    async def run_on_machine(name: str) -> ResultT | FailureT:
        async with slots:
            try:
                connection = await connect(name)
                try:
                    return await action(name, connection)
                finally:
                    await connection.close()
            except MachineFailed as error:
                return on_failure(name, error)

    results = await asyncio.gather(*map(run_on_machine, names))
    return dict(zip(names, results, strict=True))


class FleetReporter(Protocol):
    """Receives the output of a fleet operation while the operation runs."""

    def report_result(self, value: object, text: str) -> None:
        """Receive one result, both as a value that can be encoded as JSON and as text."""

    def report_progress(self, machine_name: str, message: str) -> None:
        """Receive the progress of a slow step on a machine."""

    def report_notice(self, message: str) -> None:
        """Receive a warning or advice that is not part of the result."""


@dataclass(frozen=True)
class MachineRunner:
    """Logs in to machines, runs requests on them, and reports the results."""

    access: SshAccessOptions
    reporter: FleetReporter
    accepted_host_keys: AcceptedHostKeys
    #: Called with the unknown machines and the host keys that they present; returns whether to trust those keys.
    #: Without it, no new key is trusted.
    confirm_host_keys: Callable[[Sequence[NamedMachine]], bool] | None = None
    #: Machines whose recorded host key is ignored, because their operating system was reinstalled.
    reinstalled_names: Sequence[str] = ()
    max_parallel: int = MAX_PARALLEL

    def reject_unused_forget_host_key_options(self, machine_names: Sequence[str]) -> None:
        """Raise InvalidFleetInputError if `--forget-host-key` names a machine that is not one of `machine_names`."""
        for name in self.reinstalled_names:
            if name not in machine_names:
                raise InvalidFleetInputError(
                    f"--forget-host-key {name!r}: expected one of the machines of this command"
                    f" ({', '.join(machine_names) or 'none'}); correct the name or omit the option."
                )

    def validate_forget_host_key_options(
        self, targets: Sequence[NamedMachine], current_inventory: Fleet | None
    ) -> None:
        """Warn about each `--forget-host-key` that does not name a target.

        Raises InvalidFleetInputError if the cluster does not have the machine either. Pass None for a saved inventory,
        because it may lack a machine that exists.
        """
        target_names = {target.name for target in targets}
        unused_names = [name for name in self.reinstalled_names if name not in target_names]
        if current_inventory is not None:
            known_names = {view.name for view in current_inventory.machines}.union(current_inventory.unknown)
            for name in unused_names:
                if name not in known_names:
                    raise InvalidFleetInputError(
                        f"--forget-host-key {name!r}: unknown machine; use a name from `ringrift-node fleet list`."
                    )
        for name in unused_names:
            self.reporter.report_notice(
                f"warning: --forget-host-key {name!r} has no effect, because it is not a target of this command"
            )

    def confirm_unknown_host_keys(self, targets: Sequence[NamedMachine]) -> list[NamedMachine]:
        """Return the machines, adding and saving the host keys of unknown machines if the operator trusts them."""
        recorded_machines = {target.name: target for target in targets}
        targets = self.accepted_host_keys.apply_to(targets)
        targets = [target.with_host_key("") if target.name in self.reinstalled_names else target for target in targets]
        if self.confirm_host_keys is None:
            return targets
        unknown_machines = asyncio.run(self._fetch_unknown_host_keys(targets))
        if not unknown_machines or not self.confirm_host_keys(list(unknown_machines.values())):
            return targets
        try:
            for name, target in unknown_machines.items():
                self.accepted_host_keys.save_key(recorded_machines[name], target.machine.host_key)
        except OSError as error:
            self.reporter.report_notice(
                f"warning: cannot save the accepted host keys in {self.accepted_host_keys.path} ({error.strerror})"
            )
        return [unknown_machines.get(target.name, target) for target in targets]

    async def _fetch_unknown_host_keys(self, targets: Sequence[NamedMachine]) -> dict[str, NamedMachine]:
        """Return the machines that are not trusted yet, each with the host key that it presents."""
        keys = await asyncio.gather(*(fetch_host_key_if_unknown(target.machine, self.access) for target in targets))
        return {target.name: target.with_host_key(key) for target, key in zip(targets, keys, strict=True) if key}

    def report_machine_result(self, name: str, text: str, **fields: object) -> None:
        """Report the result of one step on a machine."""
        self.reporter.report_result({"name": name, **fields}, f"{name}: {text}")

    def report_machine_error(self, name: str, error: object) -> None:
        self.reporter.report_result({"name": name, "error": str(error)}, f"! {name}: {error}")

    def make_progress_callback(self, name: str) -> Callable[[str], None]:
        """Return a function that reports the progress messages of one machine."""
        return partial(self.reporter.report_progress, name)

    def make_ssh_connect_function(
        self, targets: Sequence[NamedMachine]
    ) -> Callable[[str], Awaitable[SshMachineConnection]]:
        """Return a function that logs in to one of the machines, given its name."""
        machines = {target.name: target.machine for target in targets}
        return lambda name: SshMachineConnection.open(
            name, machines[name], self.access, self.make_progress_callback(name)
        )

    def run_action[ResultT](
        self,
        targets: Sequence[NamedMachine],
        action: Callable[[str, SshMachineConnection], Awaitable[ResultT]],
        advice: str = "",
    ) -> dict[str, ResultT]:
        """Run an action on machines in parallel. Report each failure with `advice`, and return the other results."""
        return asyncio.run(self.run_action_async(targets, action, advice))

    async def run_action_async[ResultT](
        self,
        targets: Sequence[NamedMachine],
        action: Callable[[str, SshMachineConnection], Awaitable[ResultT]],
        advice: str = "",
    ) -> dict[str, ResultT]:
        """The same as `run_action`, for a caller that is a coroutine."""

        def report_failure(name: str, error: MachineFailed) -> MachineFailed:
            self.report_machine_error(name, f"{error}{advice.replace('{name}', name)}")
            return error

        names = [target.name for target in targets]
        connect = self.make_ssh_connect_function(targets)
        results = await run_on_machines(names, connect, action, report_failure, self.max_parallel)
        return {name: result for name, result in results.items() if not isinstance(result, MachineFailed)}

    def broadcast_request(
        self, targets: Sequence[NamedMachine], op: str, advice: str = "", **fields: Any
    ) -> dict[str, Any]:
        """Send the same request to machines, and return the responses of those on which it succeeded."""
        return self.run_action(targets, lambda name, shell: shell.send_request(op, **fields), advice)

    def send_request_or_abort(self, target: NamedMachine, op: str, consequence: str, **fields: Any) -> Any:
        """Send a request to one machine. Raises OperationAbortedError with the message `consequence` if it fails."""
        responses = self.broadcast_request([target], op, **fields)
        if not responses:
            raise OperationAbortedError(consequence)
        return responses[target.name]

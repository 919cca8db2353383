"""Calls the cloud provider, which is an external command with four subcommands that read and write JSON.

    PROVIDER types            list the available machine types and their prices
    PROVIDER list             list the machines that are running, starting or queued
    PROVIDER create < JSON    launch a machine with the given name
    PROVIDER destroy < JSON   terminate a machine; succeeds if the machine is already gone

Harmless deviations in the output are accepted: lines before the JSON, extra fields, numeric IDs and duplicate entries.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import sys
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from executors.jobs.job_secrets import mask_node_secrets
from executors.process.oom_kills import raise_oom_score
from executors.text import decoder_errors
from ringrift_cluster.config.prices import convert_price_to_setting_fields, round_price_up_to_cents
from ringrift_cluster.extensions.autoscaler.instances import PROVIDER_CALL_TIMEOUT_MS, ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from statemachine.secret_values import MIN_MASKED_CHARS

MAX_REASON_CHARS = 100
QUERY_TIMEOUT_S = 60.0
#: Launching a cloud machine can take several minutes.
CREATE_TIMEOUT_S = PROVIDER_CALL_TIMEOUT_MS / 1000
#: The parts of an argument such as `KEY=VALUE`, or of a script for `sh -c`.
_WORD = re.compile(r"""[^\s='"]+""")


class ProviderFailed(Exception):  # noqa: N818 - named after the outcome
    """A provider call failed. The call may still have taken effect."""


class MachineTypeUnavailable(ProviderFailed):
    """The requested machine type is unavailable, and the provider did not create a machine."""


class MachineType(Struct, frozen=True):
    """A machine type in the output of the provider's `types` subcommand."""

    type: Annotated[str, Meta(min_length=1, max_length=256)]
    price_per_hour: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    cpu_slots: Annotated[int, Meta(ge=0, le=4096)] = 0
    ram_gb: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    gpus: Annotated[int, Meta(ge=0, le=64)] = 0
    gpu_memory_gb: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    labels: tuple[str, ...] = ()
    max_queued: Annotated[int, Meta(ge=0)] = 0
    max_running: Annotated[int, Meta(ge=0)] = 0

    def to_offer(self) -> MachineOffer:
        facts = build_peer_facts(self.cpu_slots, self.ram_gb, self.gpus, self.gpu_memory_gb, self.labels)
        cents = round_price_up_to_cents(self.price_per_hour)
        exact_price = convert_price_to_setting_fields(self.price_per_hour).get("price_per_hour", "")
        return MachineOffer(self.type, cents, facts, self.max_queued, self.max_running, price_per_hour=exact_price)


class ListedMachine(Struct, frozen=True):
    """A machine in the provider's output. Machines without a name do not belong to this cluster."""

    name: Annotated[str, Meta(max_length=256)] | int | None = None
    id: Annotated[str, Meta(max_length=256)] | int | None = None
    address: Annotated[str, Meta(max_length=256)] | None = None
    #: Set only by `create`: the reason why the type is unavailable and no machine was created.
    sold_out: str = ""
    #: `queued` for a pilot that is waiting. Other values are ignored, because clouds have fields with these names too.
    state: Any = None
    reason: Any = None
    blocked: Any = None

    def to_provider_instance(self) -> ProviderInstance:
        name = "" if self.name is None else str(self.name)
        provider_id = "" if self.id is None else str(self.id)
        is_queued = self.state == "queued"
        reason = self.reason[:MAX_REASON_CHARS] if is_queued and isinstance(self.reason, str) else ""
        blocked = self.blocked if is_queued and self.blocked in ("failed", "held") else ""
        return ProviderInstance(name, provider_id, self.address or "", is_queued, reason, blocked)


class LaunchRequest(Struct, frozen=True):
    """The input of `create`: the machine to launch, and the settings that its node needs to join the cluster."""

    name: str
    type: str
    #: The voters, in the format of `ringrift-node serve --cluster`.
    cluster: tuple[str, ...]
    #: Single-use token with which the node joins; empty if the cluster does not require tokens.
    join_token: str = ""
    #: The cluster's CA certificate (PEM); empty if TLS is disabled.
    tls_ca: str = ""


class Provider:
    """Runs a provider command. `{python}` in the command is replaced with this node's Python interpreter."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = [part.replace("{python}", sys.executable) for part in command]

    async def types(self) -> list[MachineOffer]:
        machine_types = await self._run_subcommand("types", None, list[MachineType], QUERY_TIMEOUT_S)
        # If a type is listed more than once, assume its highest price.
        cheapest_first = sorted(machine_types, key=lambda machine_type: machine_type.price_per_hour)
        types_by_name = {machine_type.type: machine_type for machine_type in cheapest_first}
        return [machine_type.to_offer() for machine_type in types_by_name.values()]

    async def list(self) -> list[ProviderInstance]:
        machines = await self._run_subcommand("list", None, list[ListedMachine], QUERY_TIMEOUT_S)
        return [machine.to_provider_instance() for machine in machines]

    async def create(self, request: LaunchRequest) -> ProviderInstance:
        """Launch a machine. Raises MachineTypeUnavailable if the provider confirms that it created nothing."""
        machine: ListedMachine = await self._run_subcommand("create", request, ListedMachine, CREATE_TIMEOUT_S)
        if machine.sold_out:
            raise MachineTypeUnavailable(self._mask_arguments(machine.sold_out))
        return machine.to_provider_instance()

    async def destroy(self, machine: ProviderInstance) -> None:
        request = {"name": machine.name, "id": machine.id, "address": machine.address}
        await self._run_subcommand("destroy", request, None, CREATE_TIMEOUT_S)

    async def _run_subcommand(self, verb: str, request: object, output_type: Any, timeout_s: float) -> Any:
        """Run a subcommand and decode its output as `output_type`, or ignore it if that is None.

        Raises ProviderFailed.
        """
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command, verb, stdin=-1, stdout=-1, stderr=-1, start_new_session=True
            )
        except OSError as error:
            # A user may have put a whole command line, with its keys, into the first element.
            program = re.sub(r"(?s)[\s=].*", " ...", self._command[0])
            raise ProviderFailed(f"cannot run the provider command {program}: {error.strerror}") from error
        raise_oom_score(f"/proc/{process.pid}")
        try:
            async with asyncio.timeout(timeout_s):
                out, err = await process.communicate(msgspec.json.encode(request) if request is not None else b"")
        except TimeoutError:
            raise ProviderFailed(f"`{verb}` timed out after {timeout_s:g} s") from None
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        if process.returncode:
            last_line = self._mask_arguments(err.decode("utf-8", "replace")).strip().rpartition("\n")[2]
            raise ProviderFailed(f"`{verb}` exited with code {process.returncode}: {last_line or 'no error output'}")
        if output_type is None:
            return None
        try:
            return decode_provider_json_output(out, output_type)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise ProviderFailed(f"`{verb}` printed invalid output: {decoder_errors.explain(error)}") from error

    def _mask_arguments(self, text: str) -> str:
        """Remove the secret values from the provider's output, which every `read` token can see in the status."""
        for number, argument in enumerate(self._command, 1):
            for word in _WORD.findall(argument):
                if len(word) >= MIN_MASKED_CHARS and not word.startswith("--"):
                    text = text.replace(word, f"<argument {number}>")
        return mask_node_secrets(text)


def decode_provider_json_output(out: bytes, output_type: Any) -> Any:
    """Decode the JSON in a command's output, skipping any log lines before it. Raises MsgspecError."""
    lines = out.splitlines(keepends=True)
    for index, line in enumerate(lines):
        if line.lstrip()[:1] in (b"[", b"{"):
            payload = b"".join(lines[index:])
            with contextlib.suppress(msgspec.DecodeError):
                msgspec.json.decode(payload)
                break
    else:
        payload = out or b"null"
    return msgspec.json.decode(payload, type=output_type)

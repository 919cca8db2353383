"""Calls a provider of machines: a command with the verbs `list`, `create`, `destroy` and `types`, which speaks JSON.

PROVIDER types            what can be rented, and for how much
PROVIDER list             the machines that are there or on their way
PROVIDER create < JSON    rent one under a name
PROVIDER destroy < JSON   give one back; one that is gone is no error

What is odd and harmless is taken: lines before the JSON, more fields, ids that are numbers, one thing named twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import signal
import sys
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from ringrift_cluster.autoscaler.instances import CALL_MS, Present
from ringrift_cluster.autoscaler.policy import Offer, facts_of

ANSWER_S = 60.0
#: clouds take minutes for a machine
CREATE_S = CALL_MS / 1000


class ProviderFailed(Exception):  # noqa: N818 - an answer
    """What the provider said, in one sentence. A call that failed may have taken effect all the same."""


class SoldOut(ProviderFailed):
    """The provider has no such machine, and has made none."""


class MachineType(Struct, frozen=True):
    """What the provider says of a kind of machine."""

    type: Annotated[str, Meta(min_length=1, max_length=256)]
    price_per_hour: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    cpu_slots: Annotated[int, Meta(ge=0, le=4096)] = 0
    ram_gb: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    gpus: Annotated[int, Meta(ge=0, le=64)] = 0
    gpu_memory_gb: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    labels: tuple[str, ...] = ()


class ListedMachine(Struct, frozen=True):
    """What the provider says of a machine. It may also list machines without a name, which are not ours."""

    name: Annotated[str, Meta(max_length=256)] | int | None = None
    id: Annotated[str, Meta(max_length=256)] | int | None = None
    address: Annotated[str, Meta(max_length=256)] | None = None
    #: of `create` alone: why there is no such machine, and none was made
    sold_out: str = ""

    def present(self) -> Present:
        name, number = ("" if value is None else str(value) for value in (self.name, self.id))
        return Present(name, number, self.address or "")


class Wanted(Struct, frozen=True):
    """What `create` is told: the machine, and how its node finds the cluster."""

    name: str
    type: str
    #: the voters, as `ringrift-node serve --cluster` takes them
    cluster: tuple[str, ...]
    #: lets this node in, once; empty where no token is asked for
    join_token: str = ""
    #: the cluster's authority (PEM); empty without TLS
    tls_ca: str = ""


class Provider:
    """One provider's command. In it `{python}` is this node's interpreter."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = [part.replace("{python}", sys.executable) for part in command]

    async def types(self) -> list[Offer]:
        found = await self._ask("types", None, list[MachineType], ANSWER_S)
        # One that is named twice may cost as much as the dearest.
        by_name = {one.type: one for one in sorted(found, key=lambda one: one.price_per_hour)}
        return [
            Offer(
                one.type,
                math.ceil(round(one.price_per_hour * 100, 6)),
                facts_of(one.cpu_slots, one.ram_gb, one.gpus, one.gpu_memory_gb, one.labels),
            )
            for one in by_name.values()
        ]

    async def list(self) -> list[Present]:
        return [one.present() for one in await self._ask("list", None, list[ListedMachine], ANSWER_S)]

    async def create(self, wanted: Wanted) -> Present:
        """Raises SoldOut when certainly nothing was made."""
        made: ListedMachine = await self._ask("create", wanted, ListedMachine, CREATE_S)
        if made.sold_out:
            raise SoldOut(made.sold_out)
        return made.present()

    async def destroy(self, machine: Present) -> None:
        await self._ask("destroy", machine, None, CREATE_S)

    async def _ask(self, verb: str, given: object, kind: Any, within_s: float) -> Any:
        """The answer as a value of this kind; with None it may be anything. Raises ProviderFailed."""
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command, verb, stdin=-1, stdout=-1, stderr=-1, start_new_session=True
            )
        except OSError as error:
            raise ProviderFailed(f"{self._command[0]} cannot be started: {error.strerror}") from error
        try:
            async with asyncio.timeout(within_s):
                out, err = await process.communicate(msgspec.json.encode(given) if given is not None else b"")
        except TimeoutError:
            raise ProviderFailed(f"`{verb}` did not end within {within_s:g} s") from None
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        if process.returncode:
            last = err.decode("utf-8", "replace").strip().rpartition("\n")[2]
            raise ProviderFailed(f"`{verb}` ended with {process.returncode}: {last or 'it said nothing'}")
        if kind is None:
            return None
        try:
            return decode_answer(out, kind)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise ProviderFailed(f"`{verb}` answered something else than it should: {error}") from error


def decode_answer(out: bytes, kind: Any) -> Any:
    """Decode the JSON that a command printed, also below lines that a library of it wrote. Raises MsgspecError."""
    lines = out.splitlines(keepends=True)
    for first, line in enumerate(lines):
        if line.lstrip()[:1] in (b"[", b"{"):
            answer = b"".join(lines[first:])
            with contextlib.suppress(msgspec.DecodeError):
                msgspec.json.decode(answer)
                break
    else:
        answer = out or b"null"
    return msgspec.json.decode(answer, type=kind)

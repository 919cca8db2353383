"""The command that says why an item waits or a node idles."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument
from ringrift_cluster.cli.core.context import EXIT_NOT_FOUND, EXIT_UNAVAILABLE, CliCall, fail, nearest_names
from ringrift_cluster.cli.core.id_prefixes import expand
from ringrift_cluster.cli.render.format import size
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client, ClientError, NotFound
from statemachine.query_results import Why
from statemachine.schema.peers import Peer, PeerStatus


def why(call: CliCall, name: Annotated[str, Argument(help="A node or an item.", names="node item")]) -> None:
    """Say why a node gets no more work, or why an item is where it is, and what ends that."""
    try:
        view = call.client.peer(name)
    except NotFound:
        call.emit(_of_item(call.client, name), lines_of)
        return
    if view.why is None:
        raise fail("the node that answered is of an older release and does not say it.", EXIT_UNAVAILABLE)
    call.emit(view.why, lambda found: chain(lines_of(found), _gpus(call, view.peer)))


def _of_item(client: Client, name: str) -> Why:
    try:
        return client.why(name)
    except NotFound as error:
        if (work_id := expand(client, "item", name)) != name:
            return client.why(work_id)
        near = nearest_names(client, name, "node", "item")
        raise fail(f"no node and no item is called {name!r}{near}.", EXIT_NOT_FOUND) from error


def _gpus(call: CliCall, peer: Peer) -> Iterable[Printable]:
    """What is taken of a node's GPUs; nothing where no GPU tells it."""
    if not peer.facts.gpus or peer.status is not PeerStatus.ALIVE:
        return
    # These lines are optional, so the command waits only briefly for a node that is unreachable.
    with call.connect(retry_s=0.5) as client:
        try:
            found = client.gpu_use(peer.peer).gpus
        except ClientError:
            return  # it is away, or of an older release
    for number, gpu in enumerate(found):
        parts = [f"{job} {size(taken)}" for job, taken in gpu.jobs.items()]
        parts += [f"others {size(gpu.foreign_bytes)}"] if gpu.foreign_bytes else []
        taken = f"{size(gpu.used_bytes)} of {size(gpu.memory_bytes)} taken"
        yield f"  GPU {number} {gpu.name}: {taken}{': ' if parts else ''}{', '.join(parts)}"


def lines_of(value: Why) -> Iterable[Printable]:
    """The sentence, and below it the reasons that it does not have."""
    yield value.sentence
    for one in value.reasons:
        if one.detail.partition("; ")[0] not in value.sentence:
            yield f"  {one.code} ({one.count}): {one.detail}"

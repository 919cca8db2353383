"""The `why` command, which explains why a work item is waiting or a node is idle."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Annotated

from ringrift_cluster.cli.commands.pipeline import show_pipeline_status
from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.id_prefixes import expand_id_prefix
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.core.project_arguments import replace_project_with_config
from ringrift_cluster.cli.core.unknown_names import suggest_similar_resource_names
from ringrift_cluster.cli.render.explanations import format_explanation
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.player_tests import format_test_headline
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client, ClientError, NotFound
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Why
from statemachine.schema.peers import Peer
from statemachine.schema.work import WorkStatus


def explain_idle_node_or_waiting_item(
    call: CliContext,
    name: Annotated[str, Argument(help="A node, a work item, a test or a config.", names="node item test config")],
) -> None:
    """Explain why a node is idle, or why a work item or a test is waiting.

    The output also describes what has to happen for that to change.
    """
    try:
        view = call.client.peer(name)
    except NotFound:
        # The IDs of a test's work items start with the test's ID, so tests precede prefixes of work items.
        if test_explanation := _fetch_test_explanation(call.client, name):
            call.emit(test_explanation, format_explanation)
            return
        explanation = _explain_work_item_or_find_config(call, name)
        if isinstance(explanation, str):
            show_pipeline_status(call, explanation)
        else:
            call.emit(explanation, lambda value: call.name_work_in(_format_item_explanation(name, value)))
        return
    assert view.why is not None  # Nodes always send the field.
    memory_lines = _format_gpu_memory_usage(call, view.peer)
    call.emit(view.why, lambda explanation: call.name_work_in(chain(format_explanation(explanation), memory_lines)))


def _fetch_test_explanation(client: Client, name: str) -> Why | None:
    """Explain the test with this name, unless there is none or a work item has the same ID."""
    test = fetch_if_exists(lambda: client.test(name))
    if test is None or fetch_if_exists(lambda: client.why(name)) is not None:
        return None
    notes = test.review.notes if test.review else []
    return Why(test.result, "; ".join(filter(None, [format_test_headline(test), *notes, test.progress])))


def _explain_work_item_or_find_config(call: CliContext, name: str) -> Why | str:
    """Explain the work item with this ID or prefix, or else return the config. Exit if `name` is unknown."""
    client = call.client
    try:
        return client.why(name)
    except NotFound as error:
        if name in fetch_config_names(client):
            return name
        if (work_id := expand_id_prefix(client, "item", name)) != name:
            return client.why(work_id)
        if (config := replace_project_with_config(call, name)) in fetch_config_names(client):
            return config
        suggestions = suggest_similar_resource_names(client, name, "node", "item")
        raise fail(f"unknown node, work item or test {name!r}{suggestions}.", EXIT_NOT_FOUND) from error


def _format_item_explanation(name: str, value: Why) -> Iterable[Printable]:
    yield from format_explanation(value)
    if value.status == WorkStatus.FAILED:
        yield f"the item has failed; see `ringrift-node work show {name}`"


def _format_gpu_memory_usage(call: CliContext, peer: Peer) -> Iterable[Printable]:
    """Yield the memory usage of each GPU of a node, or nothing if the usage is unavailable."""
    if not peer.facts.gpus or not is_node_reliable(peer):
        return
    # These lines are optional, so the command waits only briefly for a node that is unreachable.
    with call.connect(retry_s=0.5) as client:
        try:
            gpus = client.gpu_use(peer.peer).gpus
        except ClientError:
            return  # The node is unreachable.
    for number, gpu in enumerate(gpus):
        parts = [f"{job} {format_byte_size(usage)}" for job, usage in gpu.jobs.items()]
        if gpu.foreign_bytes:
            parts.append(f"other processes {format_byte_size(gpu.foreign_bytes)}")
        usage = f"{format_byte_size(gpu.used_bytes)} of {format_byte_size(gpu.memory_bytes)} used"
        yield f"  GPU {number} {gpu.name}: {usage}{': ' if parts else ''}{', '.join(parts)}"

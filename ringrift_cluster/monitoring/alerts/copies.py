"""Alerts about files with too few copies."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.accounting import costs
from statemachine.artifacts import last_copies
from statemachine.artifacts.durability import Durability, count_copies, designated_storage_nodes
from statemachine.artifacts.last_copies import COPY_MS
from statemachine.artifacts.second_copies import SecondCopies, has_two_permanent_holders
from statemachine.models.names import format_model_name
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.work.availability import REACHABLE

#: Every status request computes the alerts, so it reads only some rows if a node has more last copies than this.
MAX_READ_FILES = 1_000
#: Time allowed for the second copy of a job's output, for which the job has already waited.
OUTPUT_COPY_MS = 120_000


LAST_COPIES = AlertKind("last_copies", "A node that is leaving has the last copy of files that could not be copied.")


def find_blocked_node_removals(state: State) -> Iterator[AlertCondition]:
    """Report nodes that cannot be removed because their files could not be copied, and what they cost."""
    stuck = []
    for name in sorted(state.index.draining_or_dead):
        peer = state.peers[name]
        since_ms = _node_departure_start_ms(state, peer)
        if since_ms is None:
            continue
        digests = last_copies.find_last_copy_digests(state, peer.peer)
        if not digests:
            continue
        rows = _choose_files_to_describe(state, digests)
        copies = replace(last_copies.summarize_last_copies(state, peer.peer, rows), count=len(digests))
        waited_ms = state.now_ms - max(since_ms, min(row.created_at_ms for row in rows))
        if copies.obstacle or waited_ms >= COPY_MS:
            stuck.append((costs.hourly_price_cents(state, peer.peer) or 0, peer.peer, waited_ms, copies))
    if not stuck:
        return
    _, node, waited_ms, copies = max(stuck, key=lambda entry: entry[:2])
    cents = sum(entry[0] for entry in stuck)
    cost = f", at a cost of {cents} cents per hour" if cents else ""
    obstacle = copies.obstacle or f"copying has not finished after {waited_ms // 60_000} min"
    yield AlertCondition(
        LAST_COPIES.name,
        f"{format_count(len(stuck), 'node holds', 'nodes hold')} files that could not be copied elsewhere{cost}",
        _advise_on_last_copies(state.peers[node]),
        f"{node} has the last copy of {last_copies.describe_last_copies(copies)}, and {obstacle}",
        count=len(stuck),
        waited_ms=waited_ms,
    )


def _advise_on_last_copies(peer: Peer) -> str:
    node = peer.peer
    retire_command = f"`ringrift-node nodes retire {node} --force`"
    if peer.status is PeerStatus.DEAD:
        return f"start {node} so that its files can be copied, or discard the files: run {retire_command}"
    return (
        "free up disk space or add a node (see `ringrift-node artifacts status`), "
        f"or discard the files: stop {node} and run {retire_command}"
    )


def _choose_files_to_describe(state: State, digests: set[str]) -> list[Artifact]:
    """Return the files or, of many, the oldest of each kind and config. These give the alert its age and examples."""
    if len(digests) <= MAX_READ_FILES:
        return [state.artifacts[digest] for digest in sorted(digests)]
    oldest_digests: list[str] = []
    for entries in state.index.artifacts.values():
        oldest_digests += islice((digest for _, digest in entries if digest in digests), last_copies.MAX_LISTED)
    return [state.artifacts[digest] for digest in sorted(oldest_digests)]


def _node_departure_start_ms(state: State, peer: Peer) -> int | None:
    """Return the time of a node's drain or of a dead rented machine's last heartbeat, or None for other nodes."""
    if peer.ephemeral and peer.status is PeerStatus.DEAD:
        return None  # Its disk is gone, so there is nothing that an operator could do.
    if peer.draining:
        return peer.drained_at_ms or 0
    machine = state.machines().get(peer.peer) if peer.status is PeerStatus.DEAD else None
    return peer.heard_at_ms if machine is not None and machine.rented is not None else None


UNDER_REPLICATED_MODELS = AlertKind(
    "under_replicated_models",
    "Models, training states or code have fewer copies than configured, although more copies are possible.",
)


def find_under_replicated_models(state: State) -> Iterator[AlertCondition]:
    """Report models with too few copies: fewer than configured, although more storage nodes could hold one.

    New models and new storage nodes get `COPY_MS` to catch up. A model without any holder is lost, not
    under-replicated: no copy can be made of it.
    """
    durability = Durability(state)
    settled_ms = state.now_ms - COPY_MS
    settled_nodes = sum(peer.joined_at_ms <= settled_ms for peer in designated_storage_nodes(state))
    required_copies = min(durability.count_required_copies("model"), settled_nodes + len(state.index.store_nodes))
    # A drain for maintenance raises no alert, because `last_copies` covers the files that it endangers.
    holders = durability.storage | {peer.peer for peer in designated_storage_nodes(state) if peer.status in REACHABLE}
    lacking = durability.find_files_lacking_copies(_collect_stored_models(state), holders, required_copies)
    candidates = (state.artifacts[digest] for digest in sorted(lacking))
    under_replicated = [model for model in candidates if model.holders and model.created_at_ms <= settled_ms]
    if under_replicated:
        champions = (model for model in under_replicated if state.index.champions.get(model.config) == model.digest)
        model = next(champions, under_replicated[0])
        name = format_model_name(state, model.config, model.digest)
        count = count_copies(model, holders)
        cause = (
            f"{format_count(len(under_replicated), 'model is', 'models are')} under-replicated; {name} of "
            f"{model.config} has {count} of {required_copies} copies on storage nodes "
            f"(holders: {', '.join(model.holders)})"
        )
        remedy = "start or retire dead storage nodes, or free space on full ones: `ringrift-node artifacts status`"
        yield AlertCondition(UNDER_REPLICATED_MODELS.name, cause, remedy, count=len(under_replicated))
    else:
        yield from find_files_on_one_machine(state)


def _is_second_copy_overdue(state: State, row: Artifact) -> bool:
    """A quick pipeline replaces its files before they are old, so a known obstacle counts at any age."""
    job = state.jobs.get(row.job)
    if job is not None and job.output_upload and row.digest not in job.output_upload.copies:
        return has_two_permanent_holders(state, lambda peer: True)
    if not has_two_permanent_holders(state, lambda peer: peer.joined_at_ms <= state.now_ms - COPY_MS):
        return False
    has_second_machine = has_two_permanent_holders(state, lambda peer: peer.status in REACHABLE)
    return not has_second_machine or state.now_ms - row.created_at_ms >= (OUTPUT_COPY_MS if row.job else COPY_MS)


def find_files_on_one_machine(state: State) -> Iterator[AlertCondition]:
    """Report the files from which training continues, if they depend on one of several permanent machines."""
    second_copies = SecondCopies(state)
    rows = map(state.artifacts.__getitem__, sorted(second_copies.essential_digests))
    files = [row for row in rows if row.holders and second_copies.lacks_second_copy(row)]
    files = [row for row in files if _is_second_copy_overdue(state, row)]
    if not files:
        return
    file = next((row for row in files if state.index.champions.get(row.config) == row.digest), files[0])
    name = format_model_name(state, file.config, file.digest) if file.kind == "model" else file.digest[:12]
    of_config = f" of {file.config}" if file.config else ""
    cause = (
        f"{format_count(len(files), 'file that training needs has', 'files that training needs have')} no second copy "
        f"on a live permanent machine, such as {file.kind} {name}{of_config} (holders: {', '.join(file.holders)})"
    )
    remedy = "start or retire dead nodes, or free space on full ones: `ringrift-node nodes`"
    yield AlertCondition(UNDER_REPLICATED_MODELS.name, cause, remedy, count=len(files))


def _collect_stored_models(state: State) -> set[str]:
    return state.models.keys() & state.artifacts.keys()

"""Reruns a sample of evaluation jobs on other nodes to detect machines that compute incorrect results.

An audit uses the same seed, inputs, template and code version as the original job. Its games do not count towards any
rating or decision; `ringrift_cluster.monitoring.alerts.deviations` compares the two results.
"""

from __future__ import annotations

import hashlib
from itertools import islice
from zlib import crc32

from msgspec.structs import replace

from executors.engines import version_players
from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.evaluation.time_limits import count_played_groups
from ringrift_cluster.scheduler.evaluation_nodes import find_suitable_nodes
from statemachine import generated_ids
from statemachine.commands import Command
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import PinTemplate
from statemachine.commands.work import AddWork, CancelWork
from statemachine.evaluation.equal_time import is_equal_time_pairing
from statemachine.jobs.results import AUDITED
from statemachine.origins import add_item_origin, build_pipeline_origin, has_purpose
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Match
from statemachine.schema.peers import SSH
from statemachine.state import State
from statemachine.work.availability import REACHABLE
from statemachine.work.chains import NEXT_ITEM, TRAINING_ITEM
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.pinned_templates import build_pinned_template
from statemachine.work.project_versions import find_project_version_of_job

#: Number of most recent matches that are considered for an audit.
MAX_RECENT_MATCHES = 500
#: An audit expires if it has been pending for this long.
TTL_MS = 86_400_000
#: Maximum number of nodes that a work item can list in `needs.peers`.
MAX_PEERS = 64


def queue_evaluation_spot_checks(state: State) -> list[Command]:
    """Queue audits for a sample of the most recent evaluation jobs."""
    commands = _cancel_audits_of_dead_nodes(state)
    for match in islice(reversed(state.matches.values()), MAX_RECENT_MATCHES):
        job = state.jobs.get(generated_ids.read_job_of_match(match.match))
        if job is None:
            continue
        audit_item = _build_rerun_of_match_on_other_node(state, match, job)
        if audit_item is not None:
            commands += _queue_with_program_of_job(state, audit_item, job)
    return commands


def _cancel_audits_of_dead_nodes(state: State) -> list[Command]:
    """Cancel the pending audits of dead or excluded nodes. Audits are a sample, so these need no replacement."""
    commands: list[Command] = []
    for key in state.configs():
        group = state.index.group("audit", key)
        if group is None:
            continue
        for _, _, name in group.queue:
            item = state.work[name]
            names = set(state.resource_needs(item.spec).peers).difference(find_excluded_nodes(state, key))
            nodes = filter(None, map(state.peers.get, names))
            if has_purpose(item, Purpose.AUDIT) and not any(node.status in REACHABLE for node in nodes):
                commands.append(CancelWork(name, "all nodes that could run the audit are dead or excluded"))
    return commands


def _queue_with_program_of_job(state: State, audit_item: AddWork, job: Job) -> list[Command]:
    """Queue an audit with the template and code version that `job` ran. Return no command if either is gone."""
    name, version = audit_item.template, job.version or ""
    # The players of a version match name their own code versions, and agents recognize its template by name.
    if name == version_players.TEMPLATE:
        return [audit_item]
    if version and find_project_version_of_job(state, state.template(name), version) is None:
        return []
    if name in state.pinned_templates:
        return [audit_item]
    pinned = build_pinned_template(state, name, audit_item.config, version)
    if pinned is None or state.settings[f"template/{name}"].at_ms > job.granted_at_ms:
        return []
    # If the template changes before these commands are applied, the copy gets another name and the item is refused.
    return [PinTemplate(name, audit_item.config, version), replace(audit_item, template=pinned.name)]


def _build_size_params_of_shorter_match(spec: AddWork, match: Match, group_games: int) -> dict[str, str]:
    """Return the parameters that limit an audit to the games of a job that ended early, or {} if it did not."""
    requested_groups = spec.params.get("groups", "")
    played_groups = count_played_groups(match, group_games)
    if not requested_groups.isdecimal() or not 0 < played_groups < int(requested_groups):
        return {}
    if spec.params.get("games") != str(int(requested_groups) * group_games):
        return {}  # The stage sets its own number of games.
    return {"groups": str(played_groups), "games": str(played_groups * group_games)}


def _build_rerun_of_match_on_other_node(state: State, match: Match, job: Job) -> AddWork | None:
    config = state.config(match.config)
    if config is None or crc32(match.match.encode()) % 1000 >= config.gate.audit_permille:
        return None
    if job.work not in state.work or match.voided:
        return None
    if is_equal_time_pairing(state, match.config, match.result.a, match.result.b):
        return None  # Another machine would play other games.
    audit_id = generated_ids.build_audit_id(hashlib.sha256(match.match.encode()).hexdigest())
    audit_name = generated_ids.skip_taken_id(audit_id, state.work)
    if audit_name in state.work or match.match in state.index.audits:
        return None
    spec = state.work[job.work].spec
    if any(file.digest not in state.artifacts for file in spec.inputs):
        return None  # Retention has deleted a player since the match.
    needs = state.resource_needs(spec)
    suitable_nodes = find_suitable_nodes(state, spec, spec.config, "audit") - {match.peer}
    other_nodes = [name for name, peer in state.peers.items() if name in suitable_nodes and peer.role != SSH]
    if not spec.template or not other_nodes:
        return None
    played_size = _build_size_params_of_shorter_match(spec, match, games_per_group(config))
    # An audit belongs to the pipeline, so a user's parameter could otherwise make it a stage of a training item.
    params = {name: value for name, value in spec.params.items() if name not in (NEXT_ITEM, TRAINING_ITEM)}
    item = AddWork(
        work=audit_name,
        work_type="audit",
        config=spec.config,
        priority=spec.priority,
        template=spec.template,
        params={"seed": str(derive_seed_from_id(spec.work)), **params, **played_size, AUDITED: match.match},
        inputs=spec.inputs,
        needs=replace(needs, peers=tuple(other_nodes[:MAX_PEERS])),
        max_attempts=1,
        timeout_ms=max(job.timeout_ms, state.timing.job_timeout_ms("audit")),
        ttl_ms=TTL_MS,
    )
    return add_item_origin(item, build_pipeline_origin(Purpose.AUDIT))

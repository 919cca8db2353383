"""Excludes a node with deviating games from a config, and readmits it.

The leader decides which nodes deviate, because that needs floating-point arithmetic. The files of an excluded node stay
stored, but they are marked, and the config's totals no longer include their games. Its matches are voided.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from statemachine.accounting import speed_groups, speeds, usage
from statemachine.commands.matches import VoidMatch
from statemachine.commands.origins import Purpose
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay, ReadmitToSelfplay
from statemachine.commands.work import CancelWork2
from statemachine.errors import Code, Refused
from statemachine.feature_levels import DEVIATING_GAMES, EXCLUSIONS_FROM_ALL_JOBS
from statemachine.jobs import lifecycle, results, selfplay_samples
from statemachine.origins import has_purpose
from statemachine.schema.artifacts import EXCLUDED_GAMES, EXCLUDED_SEQ, Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.selfplay_nodes import NodeStanding, SelfplayVerdict, selfplay_node_key
from statemachine.schema.work import LIVE_WORK, Work
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import ReasonCode
from statemachine.work.excluded_nodes import describe_void_reason, find_exclusion, iter_files_of_verdict
from statemachine.work.queue import cancel_work_item


@handles(ExcludeFromSelfplay)
def exclude_node_from_selfplay(txn: Txn, cmd: ExcludeFromSelfplay) -> bool:
    """Return False if the node is excluded already, or is trusted."""
    key = selfplay_node_key(cmd.config, cmd.peer)
    previous = txn.selfplay_verdicts.get(key)
    if previous is not None and previous.standing is not NodeStanding.READMITTED:
        return False
    if key not in txn.selfplay_samples.rows:
        raise Refused(
            Code.CONFLICT, f"cannot exclude {cmd.peer!r}: it has no recent self-play job of the config {cmd.config!r}"
        )
    if previous is None:
        speeds.evict_oldest_row_if_table_full(txn.selfplay_verdicts)
    # The games from before a repair belong to the previous verdict, so trusting the node must not restore them.
    after_ms = max(cmd.after_ms, previous.at_ms if previous else 0)
    verdict = SelfplayVerdict(cmd.config, cmd.peer, NodeStanding.EXCLUDED, cmd.reason, after_ms, 0, txn.now_ms)
    games = _exclude_files(txn, verdict, list(iter_files_of_verdict(txn.state, verdict)))
    txn.selfplay_samples.delete(key)
    _forget_device_speeds(txn, verdict)
    _end_games_on_node(txn, cmd)
    if txn.cluster.supports(EXCLUSIONS_FROM_ALL_JOBS):
        _void_matches_of_node(txn, verdict)
    txn.emit("SelfplayNodeExcluded", cmd.peer, config=cmd.config, games=str(games), reason=cmd.reason)
    return True


def _end_games_on_node(txn: Txn, cmd: ExcludeFromSelfplay) -> None:
    """Cancel the node's self-play, and give its matches to other nodes. A stopped match would deliver its games."""
    root_config, ends_all_games = txn.state.index.root_config, txn.cluster.supports(EXCLUSIONS_FROM_ALL_JOBS)
    for name in sorted(txn.state.index.live_jobs_of(cmd.peer)):
        job = txn.jobs.require(name)
        if job.config != cmd.config and not (ends_all_games and root_config(job.config) == root_config(cmd.config)):
            continue
        item, reason = txn.work.require(job.work), "its node was excluded from self-play"
        if item.job == name and item.status in LIVE_WORK and has_purpose(item, Purpose.SELFPLAY):
            cancel_work_item(txn, CancelWork2(item.work, reason, code=ReasonCode.OTHER))
        elif ends_all_games and job.work_type == "evaluation":
            lifecycle.mark_lost(txn, job, reason)


def _void_matches_of_node(txn: Txn, verdict: SelfplayVerdict) -> None:
    """Take the node's matches out of the ratings and the verdicts.

    Voiding is final, so the matches from before any other node played the config stay: nothing contradicts them, and
    they can be the config's whole history.
    """
    other_rows = (row for row in txn.selfplay_samples.rows.values() if row.config == verdict.config)
    first_times_ms = (min(row.first_at_ms, row.samples[0].granted_at_ms) for row in other_rows)
    after_ms = max(verdict.after_ms, min(first_times_ms, default=txn.now_ms))
    root_config, reason = txn.state.index.root_config(verdict.config), describe_void_reason(verdict)
    node_matches = (row for row in txn.matches.rows.values() if row.peer == verdict.node and row.config == root_config)
    for name in [match.match for match in node_matches if match.at_ms > after_ms]:
        results.void_match(txn, VoidMatch(name, reason))


def review_selfplay_result(txn: Txn, work: Work, job: Job, run_ms: int) -> None:
    """Sample an accepted result, or take its games out of training if it has arrived after its node's exclusion."""
    if not txn.cluster.supports(DEVIATING_GAMES):
        return
    verdict = find_exclusion(txn.state, job.work_type, job.config, job.peer) if txn.selfplay_verdicts.rows else None
    if verdict is None:
        selfplay_samples.record_selfplay_sample(txn, work, job, run_ms)
        return
    files = map(txn.artifacts.require, dict.fromkeys(output.digest for output in job.outputs))
    new_files = [file for file in files if file.kind == "games" and file.job == job.job]
    _exclude_files(txn, verdict, new_files, unread_games=_sum_count(new_files, "games"))


@handles(ReadmitToSelfplay)
def readmit_node_to_selfplay(txn: Txn, cmd: ReadmitToSelfplay) -> dict[str, object]:
    """Return the configs from which the node was excluded, and the number of games that have returned to training."""
    keys = sorted(key for key, row in txn.selfplay_verdicts.rows.items() if row.node == cmd.peer)
    if not keys:
        raise Refused(
            Code.NOT_FOUND,
            f"node {cmd.peer!r} has not been excluded from self-play; `ringrift-node status` names the excluded nodes",
        )
    standing = NodeStanding.TRUSTED if cmd.trust else NodeStanding.READMITTED
    configs, restored_games = [], 0
    for key in keys:
        verdict = txn.selfplay_verdicts.require(key)
        configs.append(verdict.config)
        if verdict.standing is not standing:
            games = _restore_files(txn, verdict) if cmd.trust else 0
            restored_games += games
            txn.selfplay_verdicts.change(key, standing=standing, at_ms=txn.now_ms)
            txn.emit("SelfplayNodeReadmitted", cmd.peer, config=verdict.config, games=str(games))
    return {"configs": configs, "restored_games": restored_games}


def _exclude_files(txn: Txn, verdict: SelfplayVerdict, files: list[Artifact], unread_games: int | None = None) -> int:
    """Mark the files, subtract them from the totals, and store the verdict. Return the number of their games."""
    files = [file for file in files if not file.is_excluded]
    games, totals = _sum_count(files, "games"), usage.config_totals(txn, verdict.config)
    if unread_games is None:
        unread_games = _count_unread_games(txn, verdict.config, {file.digest for file in files})
    for file in files:
        counts = file.counts | {EXCLUDED_GAMES: file.counts.get("games", 0), EXCLUDED_SEQ: txn.seq}
        txn.artifacts.change(file.digest, counts=counts)
    txn.totals.put(verdict.config, replace(totals, games_at_training=totals.games_at_training + unread_games))
    _add_to_read_games(txn, verdict.config, files, -1)
    key = selfplay_node_key(verdict.config, verdict.node)
    txn.selfplay_verdicts.put(key, replace(verdict, games=verdict.games + games))
    if verdict.config in txn.timings.rows:
        timings = speed_groups.forget_node(txn.timings.require(verdict.config), verdict.node)
        txn.timings.put(verdict.config, timings)
    return games


def _restore_files(txn: Txn, verdict: SelfplayVerdict) -> int:
    """Return the files to the training window. They are old by now, so they do not make a training job due."""
    files = [file for file in iter_files_of_verdict(txn.state, verdict) if file.is_excluded]
    for file in files:
        counts = {name: count for name, count in file.counts.items() if name not in (EXCLUDED_GAMES, EXCLUDED_SEQ)}
        txn.artifacts.change(file.digest, counts=counts)
    _add_to_read_games(txn, verdict.config, files, 1)
    return _sum_count(files, "games")


def _count_unread_games(txn: Txn, config: str, digests: set[str]) -> int:
    """Return the games of these files that are among the newest games, which no training job has read."""
    remaining_games, unread_games = usage.config_totals(txn, config).untrained_game_count, 0
    for _, digest, _, games, _, _ in reversed(txn.state.index.games.get(config, ())):
        if remaining_games <= 0:
            break
        if digest in digests:
            unread_games += min(games, remaining_games)
        if not txn.artifacts.require(digest).is_excluded:
            remaining_games -= games
    return unread_games


def _add_to_read_games(txn: Txn, config: str, files: list[Artifact], sign: int) -> None:
    """Change the totals, on which the window and the schedules depend, but not the number of unread games.

    A branch's total is not changed, because the other members of its population have also counted those games.
    """
    if config in txn.branches.rows:
        return
    totals = usage.config_totals(txn, config)
    games = max(totals.games + sign * _sum_count(files, "games"), 0)
    positions = max(totals.positions + sign * _sum_count(files, "positions"), 0)
    trained_games = min(max(games - totals.untrained_game_count, 0), games)
    txn.totals.put(config, replace(totals, games=games, positions=positions, games_at_training=trained_games))


def _forget_device_speeds(txn: Txn, verdict: SelfplayVerdict) -> None:
    """A speed is the median of a device's latest jobs, which a node that is too fast has supplied."""
    peer = txn.peers.get(verdict.node)
    devices = {speeds.CPU_DEVICE, *(gpu.name for gpu in peer.facts.gpus)} if peer else set()
    for key, row in sorted(txn.state.index.speeds.get(verdict.config, {}).items()):
        if row.work_type == "selfplay" and row.device in devices:
            txn.speeds.delete(key)


def _sum_count(files: Iterable[Artifact], name: str) -> int:
    return sum(file.counts.get(name, 0) for file in files)

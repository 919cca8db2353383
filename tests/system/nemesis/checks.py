"""Invariants that every run must satisfy, regardless of the injected faults."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from tests.system.nemesis.clients import GAMES
from tests.system.nemesis.history import History, Op, Outcome
from tests.system.nemesis.linearizability import check
from tests.system.nemesis.models import QueueModel, RegisterModel, add_unanswered_renewals

Row = dict[str, Any]
Tables = dict[str, dict[str, Row]]


def linearizable(history: History, tables: Tables, lease_s: float) -> Iterator[str]:
    """Check each key separately, and yield a message for each key that fails the linearizability check."""
    queue, register = QueueModel(lease_s), RegisterModel()
    for key, ops in sorted(told_by_the_end(history, tables).items()):
        verdict = check(add_unanswered_renewals(ops), queue) if key.startswith("queue/") else check(ops, register)
        if not verdict.ok:
            yield f"{key}: {verdict.reason}"


def told_by_the_end(history: History, tables: Tables) -> dict[str, list[Op]]:
    """Return the operations of each key, with missing responses inferred from the final state.

    Without a quorum, hundreds of operations get no response, and each may have taken effect at any time or never.
    """
    ended_at = max((op.returned_at for op in history.ops if op.returned_at < math.inf), default=0.0)
    claims = {job["claim"]: job for job in tables["jobs"].values()}

    def told(op: Op) -> Op | None:
        if op.outcome is not Outcome.INFO:
            return op
        match op.kind:
            case "add":
                return op if op.args["work"] in tables["work"] else None
            case "complete":
                return op if _completed_by(tables["work"].get(op.args["work"]), op) else None
            case "claim":
                job = claims.get(op.args["claim"])
                if job is None:
                    return None
                seen = {"work": job["work"], "job": int(job["job"].rpartition(".")[2]), "fence": job["fence"]}
                return replace(op, outcome=Outcome.OK, returned_at=ended_at, output=seen)
        return op

    return {key: [one for op in ops if (one := told(op)) is not None] for key, ops in history.by_key().items()}


def nothing_lost(history: History, tables: Tables) -> Iterator[str]:
    """Check that the final state contains every acknowledged write."""
    for op in history.acknowledged():
        work = tables["work"].get(op.args.get("work", ""))
        if op.kind == "add" and work is None:
            yield f"the acknowledged item of [{op}] is gone"
        if op.kind == "complete" and op.output["published"] and not _completed_by(work, op):
            yield f"the acknowledged completion of [{op}] is gone: {work}"
        if op.kind == "write-setting":
            row = tables["settings"].get(f"template/{op.key.partition('/')[2]}")
            if row is None or row["version"] < op.output["version"]:
                yield f"the acknowledged change of [{op}] is gone: {row}"


def _completed_by(work: Row | None, op: Op) -> bool:
    job = f"{op.args['work']}.{op.args['job']}"
    return work is not None and work["status"] == "completed" and work["job"] == job


def nothing_doubled(history: History, tables: Tables) -> Iterator[str]:
    """Check that each item counts once in the totals and that each acknowledged change created a distinct version."""
    completed = Counter(w["spec"]["config"] for w in tables["work"].values() if w["status"] == "completed")
    for config, total in tables["totals"].items():
        if total["games"] != GAMES * completed[config] or total["selfplay_jobs"] != completed[config]:
            yield f"{config}: {completed[config]} items are completed, the totals say {total}"
    versions = Counter((op.key, op.output["version"]) for op in history.acknowledged() if op.kind == "write-setting")
    for (key, version), count in versions.items():
        if count > 1:
            yield f"{key}: {count} changes were acknowledged as version {version}"
    first = Counter(
        op.args["work"]
        for op in history.acknowledged()
        if op.kind == "complete" and op.output["published"] and not op.output["repeat"]
    )
    for work, count in first.items():
        if count > 1:
            yield f"{work}: {count} completions were acknowledged as the first one"


def fences_grow(history: History, tables: Tables) -> Iterator[str]:
    """Check that fencing tokens are unique, and that a claim started after another finished has a larger token."""
    claims = [op for op in history.acknowledged() if op.kind == "claim" and op.output.get("work")]
    holders: dict[int, Op] = {}
    for op in claims:
        other = holders.setdefault(op.output["fence"], op)
        if other is not op:
            yield f"fence {op.output['fence']} was given twice: [{other}] and [{op}]"
    highest, events = 0, []
    for op in claims:
        events += [(op.invoked_at, 1, op, 0), (op.returned_at, 0, op, op.output["fence"])]
    floor: dict[int, int] = {}
    for _, begins, op, fence in sorted(events, key=lambda event: event[:2]):
        if begins:
            floor[op.number] = highest
        else:
            if fence <= floor[op.number]:
                yield f"fence {fence} of [{op}] is not above {floor[op.number]}, given before it began"
            highest = max(highest, fence)
    twice = [f for f, n in Counter(j["fence"] for j in tables["jobs"].values()).items() if n > 1]
    if twice:
        yield f"jobs share the fences {twice}"


def answered(history: History) -> Iterator[str]:
    """Check that some writes succeeded, because a run without any proves nothing."""
    if not any(op.outcome is Outcome.OK for op in history.ops):
        yield "no operation was answered"


def all_of(history: History, tables: Tables, lease_s: float) -> list[str]:
    """Return all violations. `tables` is the final state, whose reads must already be in `history`."""
    found = [*answered(history), *nothing_lost(history, tables), *nothing_doubled(history, tables)]
    return [*found, *fences_grow(history, tables), *linearizable(history, tables, lease_s)]

"""Branches: other ways of learning beside a config, and how the better one takes its place.

    running -> completed | cancelled | failed -> taken over (and back)

A branch is a config of its own: its items, models, tests, games and totals have its name. Its settings are those of its
parent with some changes (`settings.branches`). It begins with the champion and the games of its parent, and its matches
are those of the parent's game, so that all models are rated together.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from statemachine import queries
from statemachine.accounting import usage
from statemachine.cluster import control as cluster_control
from statemachine.commands.branches import (
    BranchSpec,
    EndBranch,
    StartBranches,
    TakeBackBranch,
    TakeOverBranch,
)
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.work import CancelWork
from statemachine.errors import Code, Refused
from statemachine.evaluation import gauntlets
from statemachine.models import registry as model_registry
from statemachine.schema.branches import Branch, BranchStatus, TakenOver
from statemachine.schema.figures import Spent, Totals
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.settings import branches as branch_settings
from statemachine.settings import codec as settings_codec
from statemachine.state import Txn
from statemachine.types import Evidence
from statemachine.work import project_versions
from statemachine.work import queue as work_queue

#: how a branch ends by itself or by a person
ENDS = frozenset({BranchStatus.COMPLETED, BranchStatus.CANCELLED, BranchStatus.FAILED})
#: From this feature level on, take-overs check that their files still exist and can be undone in sequence.
CHECKED_LEVEL = 4
#: From this feature level on, a change that is nested too deeply to decode is refused as invalid.
NESTING_LEVEL = 4


def start(txn: Txn, cmd: StartBranches) -> dict[str, object]:
    """Start branches, all or none; the same command again changes nothing."""
    names = [spec.branch for spec in cmd.branches]
    old = [row for name in names if (row := txn.branches.get(name)) is not None]
    if old:
        if [row.spec for row in old] == list(cmd.branches):
            return {"branches": names, "repeat": True}
        raise Refused(Code.CONFLICT, f"branch {old[0].branch!r} exists; choose another name")
    if len(set(names)) < len(names):
        raise Refused(Code.INVALID, "two of these branches have one name")
    for spec in cmd.branches:
        _start(txn, spec)
    return {"branches": names}


def _start(txn: Txn, spec: BranchSpec) -> None:
    key, parent = spec.branch, spec.parent
    _changed(txn, spec)
    for problem in _problems(txn, spec):
        raise Refused(Code.INVALID, f"branch {key!r}: {problem}")
    champion = "" if spec.anew else txn.state.index.champions.get(parent, "")
    if not champion and not spec.anew:
        raise Refused(Code.CONFLICT, f"{parent} has no champion to go on from yet; start its branches anew, or later")
    totals = usage.totals_of(txn, parent)
    spent = totals.spent or Spent()
    unused = totals.games_behind if spec.anew else totals.new_games
    begin = Totals(key, games_at_training=-unused, spent=spent, games_before=totals.games_behind)
    if not spec.anew:
        begin = replace(begin, generations=totals.generations)
    txn.totals.put(key, begin)
    txn.branches.put(key, Branch(spec, BranchStatus.RUNNING, txn.next_seq(), txn.now_ms, spent, champion))
    txn.emit("BranchStarted", key, config=parent, changes=", ".join(spec.changes), version=spec.version)


def _problems(txn: Txn, spec: BranchSpec) -> Iterator[str]:
    """What is wrong with the name or the version of a branch."""
    if not spec.branch.startswith(f"{spec.parent}."):
        yield f"its name must begin with {spec.parent}."
    if txn.settings.get(f"config/{spec.branch}") is not None or spec.branch in txn.totals.rows:
        yield "a config has that name; choose another one"
    if f"{spec.parent}.{spec.group}" in txn.populations.rows:
        yield f"{spec.group!r} is a population; choose another name"
    if spec.version and not project_versions.is_listed(txn.state, spec.version):
        yield f"no project lists version {spec.version[:12]}"


def _changed(txn: Txn, spec: BranchSpec) -> str:
    """The text of the parent's config with the changes of a branch; a refusal where they do not fit."""
    config = txn.settings.require(f"config/{spec.parent}").value
    try:
        branch_settings.settings_of(spec.parent, config, spec.changes)
    except ValueError as error:
        if isinstance(error.__cause__, RecursionError) and txn.cluster.feature_level < NESTING_LEVEL:
            # Release 0.3.0 fails here with the code `internal`, and the code is part of the replicas' digest.
            raise error.__cause__ from None
        raise Refused(Code.INVALID, f"branch {spec.branch!r}: {error}") from None
    return branch_settings.changed(config, spec.changes)


def end(txn: Txn, cmd: EndBranch) -> str:
    """End a branch and what it has open."""
    row = txn.branches.require(cmd.branch)
    if cmd.status not in ENDS:
        raise Refused(Code.INVALID, f"a branch ends as {', '.join(sorted(ENDS))}, not as {cmd.status!r}")
    if row.status is not BranchStatus.RUNNING:
        return row.status
    status = BranchStatus(cmd.status)
    _close(txn, row, cmd.reason)
    txn.branches.change(row.branch, status=status, finished_at_ms=txn.now_ms, reason=cmd.reason)
    txn.emit("BranchEnded", row.branch, config=row.spec.parent, status=status, reason=cmd.reason)
    return status


def _close(txn: Txn, row: Branch, reason: str) -> None:
    """Cancel the open items of a branch and end its tests."""
    index, key = txn.state.index, row.branch
    pending = (name for configs in index.classes.values() if key in configs for _, _, name in configs[key].queue)
    jobs = (txn.jobs.require(name) for names in index.live_jobs.values() for name in names)
    # The indexes of all replicas have the same in them, and not in the same order.
    for name in sorted({*pending, *(job.work for job in jobs if job.config == key)}):
        work_queue.cancel(txn, CancelWork(work=name, reason=f"branch {key} is over: {reason}"[:256]))
    tests = [txn.gauntlets.require(name) for name in index.open_tests.get(key, ())]
    evidence = Evidence(kind="gauntlet", note="its branch is over")
    for name in [test.spec.gauntlet for test in tests if test.status is GauntletStatus.RUNNING]:
        gauntlets.conclude(txn, ConcludeGauntlet(name, str(GauntletStatus.SUPERSEDED), evidence))


def take_over(txn: Txn, cmd: TakeOverBranch) -> dict[str, object]:
    """Give the parent the settings, the version, the champion and the games of a branch."""
    row = txn.branches.require(cmd.branch)
    key, parent = row.branch, row.spec.parent
    if row.status is BranchStatus.TAKEN_OVER:
        return {"branch": key, "repeat": True}
    version = row.spec.version
    if txn.cluster.feature_level >= CHECKED_LEVEL and version and not project_versions.is_listed(txn.state, version):
        raise Refused(
            Code.CONFLICT,
            f"cannot take over branch {key}: its code version {version[:12]} is no longer listed; upload the same "
            "files again with `ringrift-node workload update`",
        )
    champion, before = (txn.state.index.champions.get(one, "") for one in (key, parent))
    if row.status is BranchStatus.RUNNING:
        _close(txn, row, f"{parent} goes on with it")
    replaced = dict(_take_settings(txn, row, cmd.by))
    model = txn.models.require(champion) if champion else None
    if model is not None and model.config == key:
        _move_champion(txn, champion, before, parent, f"taken over from branch {key}: {cmd.reason}")
    else:
        champion, model = before, None
    taken = TakenOver(txn.now_ms, before, champion, replaced, row.status, model)
    txn.branches.change(
        key,
        status=BranchStatus.TAKEN_OVER,
        finished_at_ms=row.finished_at_ms or txn.now_ms,
        reason=cmd.reason,
        model=champion,
        taken_over=taken,
    )
    txn.emit("BranchTakenOver", key, config=parent, reason=cmd.reason, champion=champion, previous=before)
    return {"branch": key, "champion": champion, "previous": before, "settings": sorted(replaced)}


def _take_settings(txn: Txn, row: Branch, by: str) -> Iterator[tuple[str, tuple[str, int]]]:
    """Change the settings of the parent and its project; of each that changes, its text before and version since."""
    spec = row.spec
    wanted = {f"config/{spec.parent}": _changed(txn, spec)} if spec.changes else {}
    known = txn.state.projects().items()
    wanted |= {f"project/{p}": settings_codec.encode(v.choose(spec.version)) for p, v in known if v.find(spec.version)}
    for name, text in wanted.items():
        old = txn.settings.require(name)
        version = cluster_control.change_setting(txn, ChangeSetting(name, text, old.version, by))["version"]
        if version != old.version:
            yield name, (old.value, version)


def _move_champion(txn: Txn, digest: str, before: str, parent: str, note: str) -> None:
    """Make the champion of a branch the newest model and the champion of its parent."""
    totals, evidence = (
        usage.totals_of(txn, parent),
        txn.models.require(digest).evidence or Evidence(kind="operator"),
    )
    generation = totals.generations + 1
    txn.totals.put(parent, replace(totals, generations=generation))
    txn.models.change(digest, config=parent, generation=generation, seq=txn.next_seq(), status=ModelStatus.CANDIDATE)
    # The test that promoted it in its branch still stands in the evidence: its games flatter it in the ratings.
    model_registry.promote(txn, PromoteModel(parent, digest, before, replace(evidence, kind="operator", note=note)))


def take_back(txn: Txn, cmd: TakeBackBranch) -> dict[str, object]:
    """Give the parent back what it had before it took over a branch."""
    row = txn.branches.require(cmd.branch)
    taken, parent = row.taken_over, row.spec.parent
    if taken is None:
        raise Refused(Code.ILLEGAL_TRANSITION, f"{parent} did not take over branch {row.branch!r}")
    checked = txn.cluster.feature_level >= CHECKED_LEVEL
    for name, (text, version) in taken.settings.items():
        if txn.settings.require(name).version != version:
            raise Refused(Code.CONFLICT, f"{name} was changed since it was taken from {row.branch}; change it by hand")
        restored = cluster_control.change_setting(txn, ChangeSetting(name, text, version, cmd.by))["version"]
        if checked:
            _renumber_earlier_take_over(txn, name, version - 1, restored)
    previous = txn.state.index.champions.get(parent, "")
    back = "" != taken.before != taken.champion == previous
    before = _predecessor(txn, parent, taken.before) if back and checked else taken.before
    if back := back and bool(before):
        model_registry.rollback(txn, RollbackModel(parent, before, taken.champion, cmd.reason))
    deleted = checked and taken.champion != "" and taken.champion not in txn.artifacts.rows
    if taken.model is not None and (back or previous != taken.champion) and not deleted:
        # The branch has its champion again, as it was.
        txn.models.put(taken.champion, replace(taken.model, kept=txn.models.require(taken.champion).kept))
    txn.branches.change(row.branch, status=taken.status, taken_over=None, reason=cmd.reason)
    if taken.status is BranchStatus.RUNNING and deleted:
        reason = f"the branch cannot resume because its champion {taken.champion[:12]} has been deleted"
        txn.branches.change(row.branch, status=BranchStatus.CANCELLED, reason=reason)
        txn.emit("BranchEnded", row.branch, config=parent, status=BranchStatus.CANCELLED, reason=reason)
    elif taken.status is BranchStatus.RUNNING:
        _run_again(txn, row.branch)
    txn.emit("BranchTakenBack", row.branch, config=parent, reason=cmd.reason)
    champion = before if back else previous
    return {"branch": row.branch, "champion": champion, "previous": previous, "settings": sorted(taken.settings)}


def _renumber_earlier_take_over(txn: Txn, setting: str, old_version: int, new_version: int) -> None:
    """Keep an earlier take-over reversible: the setting has its text again, but under a new version number."""
    for key, row in sorted(txn.branches.rows.items()):
        taken = row.taken_over
        if taken is not None and setting in taken.settings and taken.settings[setting][1] == old_version:
            settings = {**taken.settings, setting: (taken.settings[setting][0], new_version)}
            txn.branches.change(key, taken_over=replace(taken, settings=settings))


def _predecessor(txn: Txn, parent: str, replaced: str) -> str:
    """Return the champion to restore: the replaced one, unless that has since gone back to its own branch."""
    if txn.models.require(replaced).config == parent:
        return replaced
    return next(iter(queries.champions(txn.state, parent)[1:]), "")


def _run_again(txn: Txn, branch: str) -> None:
    """Have a branch run from now on, so that what failed before does not count."""
    txn.branches.change(branch, status=BranchStatus.RUNNING, reason="", started_at_ms=txn.now_ms, finished_at_ms=0)


def restart(txn: Txn, branch: str, like: str, changes: Mapping[str, str]) -> None:
    """Have a branch go on from the champion of another one of its group, with other changes."""
    row, other = txn.branches.require(branch), txn.branches.require(like)
    group = row.spec.parent, row.spec.group
    for one in (row, other):
        # One that failed runs again.
        there = one.status is BranchStatus.RUNNING or (one is row and one.status is BranchStatus.FAILED)
        if not there or (one.spec.parent, one.spec.group) != group:
            raise Refused(Code.CONFLICT, f"branch {one.branch!r} does not run beside {branch!r}")
    spec = replace(row.spec, changes=dict(changes))
    _changed(txn, spec)
    index, reason = txn.state.index, f"its branch goes on from {like}"
    _close(txn, row, reason)
    for _, digest in index.candidates.get(branch, ()):
        model_registry.reject_candidate(txn, digest, Evidence(kind="operator", note=reason))
    model_registry.demote(txn, branch, index.champions.get(branch, ""))
    txn.branches.change(branch, spec=spec, model=index.champions.get(like, ""), since=txn.next_seq())
    _run_again(txn, branch)
    txn.emit("BranchRestarted", branch, config=spec.parent, like=like, changes=", ".join(changes.values()))

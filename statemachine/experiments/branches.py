"""Experiment branches: training runs that fork a game config and can later replace its settings and champion.

    running -> completed | cancelled | failed -> taken over (reversible)

A branch is a separate config: its work items, models, gauntlets, games and totals are stored under its name. It uses
its parent's settings with some overrides (see `settings.branches`), and starts with its parent's champion and games.
Its matches are recorded under the parent config, so that all models are rated together.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import UNSET
from msgspec.structs import replace

from statemachine import queries, stored_texts
from statemachine.accounting import spending, usage
from statemachine.champions.periods import record_champion
from statemachine.cluster import control as cluster_control
from statemachine.cluster.outside_changes import name_changed_experiments, record_champion_change
from statemachine.commands.branches import (
    BranchSpec,
    CompareBranch,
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
from statemachine.evaluation import gauntlets, plans
from statemachine.feature_levels import (
    BRANCH_NESTING_CHECK,
    BRANCH_POSITION_COUNTS,
    BRANCH_VERDICTS,
    CHECKED_TAKEOVERS,
    GROUPED_COMMANDS,
    LATE_TAKEOVER_UNDO,
    OUTSIDE_CHANGES,
)
from statemachine.models import line_changes
from statemachine.models import registry as model_registry
from statemachine.models.networks import find_growth_attempt_of_model
from statemachine.models.rejections import reject_candidate
from statemachine.schema.branches import Branch, BranchStatus, FinalComparison, TakeoverUndoRecord
from statemachine.schema.champions import PeriodCause
from statemachine.schema.figures import Spent, Totals
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import LIVE_WORK
from statemachine.settings import branches as branch_settings
from statemachine.settings import codec as settings_codec
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Evidence
from statemachine.work import project_versions
from statemachine.work import queue as work_queue

#: Statuses with which a branch can finish, automatically or at an operator's request.
FINAL_STATUSES = frozenset({BranchStatus.COMPLETED, BranchStatus.CANCELLED, BranchStatus.FAILED})


@handles(StartBranches)
def start_branches(txn: Txn, cmd: StartBranches) -> dict[str, object]:
    """Start all the given branches atomically. Repeating the same command has no effect."""
    names = [spec.branch for spec in cmd.branches]
    existing = [branch for name in names if (branch := txn.branches.get(name)) is not None]
    if existing:
        if [branch.spec for branch in existing] == list(cmd.branches):
            return {"branches": names, "repeat": True}
        raise Refused(Code.CONFLICT, f"branch {existing[0].branch!r} already exists; choose another name")
    if len(set(names)) < len(names):
        raise Refused(Code.INVALID, "branch names must be unique, but two of the requested branches have the same name")
    for spec in cmd.branches:
        _start_branch(txn, spec)
        if cmd.parent_values:
            txn.branches.change(spec.branch, parent_values=cmd.parent_values)
    return {"branches": names}


def _start_branch(txn: Txn, spec: BranchSpec) -> None:
    key, parent = spec.branch, spec.parent
    _apply_and_validate_overrides(txn, spec)
    for problem in _iter_branch_spec_errors(txn, spec):
        raise Refused(Code.INVALID, f"branch {key!r}: {problem}")
    champion = "" if spec.anew else txn.state.index.champions.get(parent, "")
    if not champion and not spec.anew:
        raise Refused(
            Code.CONFLICT,
            f"{parent} has no champion to start from yet; start its branches from scratch, or try again later",
        )
    totals = usage.config_totals(txn, parent)
    spent = _measure_spending(txn, parent) if txn.cluster.supports(BRANCH_VERDICTS) else totals.spent or Spent()
    untrained_games = totals.champion_game_count if spec.anew else totals.untrained_game_count
    initial_totals = Totals(
        key, games_at_training=-untrained_games, spent=spent, games_before=totals.champion_game_count
    )
    if not spec.anew:
        initial_totals = replace(initial_totals, generations=totals.generations)
    positions = totals.positions + (totals.positions_before or 0)
    if txn.cluster.supports(BRANCH_POSITION_COUNTS) and positions:
        initial_totals = replace(initial_totals, positions_before=positions)
    txn.totals.put(key, initial_totals)
    txn.branches.put(key, Branch(spec, BranchStatus.RUNNING, txn.next_seq(), txn.now_ms, spent, champion))
    record_champion(txn, key, champion, PeriodCause.INHERITED, f"the champion of {parent}")
    line_changes.start_branch_line(txn, key, champion)
    line_changes.inherit_head_of_parent(txn, key, parent)
    txn.emit("BranchStarted", key, config=parent, changes=", ".join(spec.changes), version=spec.version)


def _measure_spending(txn: Txn, key: str) -> Spent:
    """Include the running jobs, whose whole time would otherwise count as used after this moment."""
    return spending.compute_spending_by_config(txn.state, [key])[key]


def _iter_branch_spec_errors(txn: Txn, spec: BranchSpec) -> Iterator[str]:
    """Yield an error message for each problem with a branch's name or code version."""
    if not spec.branch.startswith(f"{spec.parent}."):
        yield f"its name must begin with {spec.parent}."
    if txn.settings.get(f"config/{spec.branch}") is not None or spec.branch in txn.totals.rows:
        yield "a config with that name already exists; choose another name"
    if f"{spec.parent}.{spec.group}" in txn.populations.rows:
        yield f"{spec.group!r} is already the name of a population; choose another name"
    if spec.version and not project_versions.is_version_in_any_project(txn.state, spec.version):
        yield f"code version {spec.version[:12]} is not listed by any project"


def _apply_and_validate_overrides(txn: Txn, spec: BranchSpec) -> str:
    """Return the parent's config text with the branch's overrides applied. Raise Refused if they are invalid."""
    config = txn.settings.require(f"config/{spec.parent}").value
    try:
        branch_settings.build_branch_config(spec.parent, config, spec.changes)
        # An older release refuses a field of a later feature level, so this release must refuse it too.
        changed_config = branch_settings.apply_config_overrides(config, spec.changes)
        settings_codec.decode_setting_json(f"config/{spec.parent}", changed_config, txn.cluster.feature_level)
    except ValueError as error:
        if isinstance(error.__cause__, RecursionError) and not txn.cluster.supports(BRANCH_NESTING_CHECK):
            # Release 0.3.0 fails here with the code `internal`, and the code is part of the replicas' digest.
            raise error.__cause__ from None
        raise Refused(Code.INVALID, f"branch {spec.branch!r}: {error}") from None
    return changed_config


@handles(EndBranch)
def end_branch(txn: Txn, cmd: EndBranch) -> str:
    """Finish a branch and cancel its unfinished work."""
    branch = txn.branches.require(cmd.branch)
    if cmd.status not in FINAL_STATUSES:
        raise Refused(
            Code.INVALID,
            f"invalid final branch status {cmd.status!r}; expected one of {', '.join(sorted(FINAL_STATUSES))}",
        )
    if branch.status is not BranchStatus.RUNNING:
        return branch.status
    status = BranchStatus(cmd.status)
    _stop_training(txn, branch, cmd.reason)
    txn.branches.change(branch.branch, status=status, finished_at_ms=txn.now_ms, reason=cmd.reason)
    txn.emit("BranchEnded", branch.branch, config=branch.spec.parent, status=status, reason=cmd.reason)
    return status


def _stop_training(txn: Txn, branch: Branch, reason: str) -> None:
    _cancel_open_work(txn, branch, reason)
    is_population_member = f"{branch.spec.parent}.{branch.spec.group}" in txn.populations.rows
    if txn.cluster.supports(BRANCH_VERDICTS) and not branch.growth and not is_population_member:
        txn.branches.change(branch.branch, comparison=FinalComparison())


@handles(CompareBranch)
def compare_branch(txn: Txn, cmd: CompareBranch) -> None:
    branch = txn.branches.require(cmd.branch)
    if not branch.is_comparison_due:
        raise Refused(Code.ILLEGAL_TRANSITION, f"branch {cmd.branch!r} is running or has already been compared")
    if cmd.test is not None:
        plans.start_plan(txn, cmd.test)
    comparison = FinalComparison(_measure_spending(txn, branch.spec.parent), cmd.test.plan if cmd.test else "")
    txn.branches.change(cmd.branch, comparison=comparison)


def _cancel_open_work(txn: Txn, branch: Branch, reason: str) -> None:
    """Cancel a branch's unfinished work items and mark its running gauntlets as superseded."""
    index, key = txn.state.index, branch.branch
    open_items: set[str] = set()
    for groups in index.classes.values():
        if key in groups:
            open_items.update(name for _, _, name in groups[key].queue)
    for job_names in index.live_jobs.values():
        for name in job_names:
            job = txn.jobs.require(name)
            # The members of a gang may still be exiting after their item has completed.
            if job.config == key and txn.work.require(job.work).status in LIVE_WORK:
                open_items.add(job.work)
    # Sort for determinism: the indexes have the same entries on every replica, but not in the same order.
    for name in sorted(open_items):
        item_reason = stored_texts.BRANCH_WORK_CANCELLED.render(txn, branch=key, reason=reason)
        work_queue.cancel_work_item(txn, CancelWork(work=name, reason=item_reason[:256]))
    open_gauntlets = [txn.gauntlets.require(name) for name in index.open_tests.get(key, ())]
    evidence = Evidence(kind="gauntlet", note=stored_texts.BRANCH_GAUNTLET_SUPERSEDED.render(txn))
    running_names = [gauntlet.spec.gauntlet for gauntlet in open_gauntlets if gauntlet.status is GauntletStatus.RUNNING]
    for name in running_names:
        gauntlets.conclude_gauntlet(txn, ConcludeGauntlet(name, str(GauntletStatus.SUPERSEDED), evidence))


@handles(TakeOverBranch)
def apply_branch_to_parent(txn: Txn, cmd: TakeOverBranch) -> dict[str, object]:
    """Apply a branch's settings, code version, champion and games to its parent config."""
    branch = txn.branches.require(cmd.branch)
    key, parent = branch.branch, branch.spec.parent
    if branch.status is BranchStatus.TAKEN_OVER:
        return {"branch": key, "repeat": True}
    version = branch.spec.version
    if (
        txn.cluster.supports(CHECKED_TAKEOVERS)
        and version
        and not project_versions.is_version_in_any_project(txn.state, version)
    ):
        command = "projects update" if txn.cluster.supports(GROUPED_COMMANDS) else "workload update"
        raise Refused(
            Code.CONFLICT,
            f"cannot take over branch {key}: its code version {version[:12]} is no longer listed; upload the same "
            f"files again with `ringrift-node {command}`",
        )
    champion = txn.state.index.champions.get(key, "")
    previous_champion = txn.state.index.champions.get(parent, "")
    if branch.growth and not (champion and txn.models.require(champion).generation):
        raise Refused(Code.CONFLICT, f"cannot take over branch {key}: it has not trained its larger network")
    if branch.status is BranchStatus.RUNNING:
        _stop_training(txn, branch, stored_texts.BRANCH_TAKEN_OVER.render(txn, parent=parent))
    if txn.cluster.supports(OUTSIDE_CHANGES):
        # The settings that follow are no outside change of this run.
        txn.branches.change(key, status=BranchStatus.TAKEN_OVER)
    replaced = dict(_apply_branch_settings(txn, branch, cmd.by))
    model = txn.models.require(champion) if champion else None
    if model is not None and model.config == key:
        _move_champion_to_parent(
            txn, champion, previous_champion, parent, f"taken over from branch {key}: {cmd.reason}"
        )
    else:
        champion, model = previous_champion, None
        record_champion(txn, key, champion, PeriodCause.INHERITED, f"the champion of {parent}")
    # A growth attempt that resumed after a rollback would at once switch to the same network again.
    status_after_undo = BranchStatus.COMPLETED if branch.growth else branch.status
    takeover = TakeoverUndoRecord(txn.now_ms, previous_champion, champion, replaced, status_after_undo, model)
    txn.branches.change(
        key,
        status=BranchStatus.TAKEN_OVER,
        finished_at_ms=branch.finished_at_ms or txn.now_ms,
        reason=cmd.reason,
        model=champion,
        taken_over=takeover,
    )
    # The growth of its network is part of the parent's own training.
    record_champion_change(txn, parent, f"that of {key} (promoted)", is_one_sided=not branch.growth)
    txn.emit("BranchTakenOver", key, config=parent, reason=cmd.reason, champion=champion, previous=previous_champion)
    if branch.growth:
        txn.emit("NetworkGrown", key, config=parent, network=str(branch.growth.larger), reason=cmd.reason)
    result = {"branch": key, "champion": champion, "previous": previous_champion, "settings": sorted(replaced)}
    return result | name_changed_experiments(txn)


def _apply_branch_settings(txn: Txn, branch: Branch, by: str) -> Iterator[tuple[str, tuple[str, int]]]:
    """Update the settings of the parent and its project. Yield each changed name with its old text and new version."""
    spec = branch.spec
    new_texts = {}
    if spec.changes:
        new_texts[f"config/{spec.parent}"] = _apply_and_validate_overrides(txn, spec)
    for project_name, project in txn.state.projects().items():
        if project.find(spec.version):
            new_texts[f"project/{project_name}"] = settings_codec.encode(project.with_selected_version(spec.version))
    for name, text in new_texts.items():
        setting = txn.settings.require(name)
        version = cluster_control.change_setting(txn, ChangeSetting(name, text, setting.version, by))["version"]
        if version != setting.version:
            yield name, (setting.value, version)


def _move_champion_to_parent(txn: Txn, digest: str, previous_champion: str, parent: str, note: str) -> None:
    """Make a branch's champion the newest model and the champion of the parent config."""
    totals = usage.config_totals(txn, parent)
    evidence = txn.models.require(digest).evidence or Evidence(kind="operator")
    generation = totals.generations + 1
    txn.totals.put(parent, replace(totals, generations=generation))
    txn.models.change(digest, config=parent, generation=generation, seq=txn.next_seq(), status=ModelStatus.CANDIDATE)
    # Keep the promoting gauntlet in the evidence, so that the ratings can correct for the bias of its games.
    promotion = PromoteModel(parent, digest, previous_champion, replace(evidence, kind="operator", note=note))
    model_registry.promote_model(txn, promotion, PeriodCause.BRANCH_PROMOTION)


@handles(TakeBackBranch)
def undo_apply_branch_to_parent(txn: Txn, cmd: TakeBackBranch) -> dict[str, object]:
    """Undo a take-over by restoring the parent config's previous settings and champion."""
    branch = txn.branches.require(cmd.branch)
    takeover, parent = branch.taken_over, branch.spec.parent
    if takeover is None:
        raise Refused(Code.ILLEGAL_TRANSITION, f"{parent} has not taken over branch {branch.branch!r}")
    is_checked = txn.cluster.supports(CHECKED_TAKEOVERS)
    for name, (text, version) in takeover.settings.items():
        if txn.settings.require(name).version != version:
            raise Refused(
                Code.CONFLICT,
                f"{name} has changed since branch {branch.branch} was taken over; restore the setting manually",
            )
        restored_version = cluster_control.change_setting(txn, ChangeSetting(name, text, version, cmd.by))["version"]
        if is_checked:
            _update_setting_version_in_undo_records(txn, name, version - 1, restored_version)
    previous = txn.state.index.champions.get(parent, "")
    # The parent returns to its earlier champion only if the take-over replaced it and no model was promoted since.
    has_replaced_champion = takeover.before not in ("", takeover.champion)
    champion_to_restore = ""
    if has_replaced_champion and (previous == takeover.champion or _is_champion_from_attempt(txn, branch)):
        champion_to_restore = takeover.before
        if is_checked:
            champion_to_restore = _choose_champion_to_restore(txn, parent, takeover.before)
    if champion_to_restore:
        rollback = RollbackModel(parent, champion_to_restore, previous, cmd.reason)
        model_registry.roll_back_champion(txn, rollback, PeriodCause.BRANCH_ROLLBACK)
    if takeover.model is not None and takeover.before:
        line_changes.undo_branch_promotion(txn, parent, takeover.champion)

    champion_deleted = is_checked and takeover.champion != "" and takeover.champion not in txn.artifacts.rows
    is_still_parent_champion = previous == takeover.champion and not champion_to_restore
    if takeover.model is not None and not is_still_parent_champion and not champion_deleted:
        if txn.cluster.supports(LATE_TAKEOVER_UNDO):
            model_registry.demote_champion(txn, branch.branch, txn.state.index.champions[branch.branch])
        # Return the champion to the branch, in its state before the take-over.
        txn.models.put(takeover.champion, replace(takeover.model, kept=txn.models.require(takeover.champion).kept))
        record_champion(txn, branch.branch, takeover.champion, PeriodCause.BRANCH_ROLLBACK, cmd.reason)
    txn.branches.change(branch.branch, status=takeover.status, taken_over=None, reason=cmd.reason)
    if branch.growth:
        # The delay before the next attempt counts from the end of this attempt.
        txn.branches.change(branch.branch, finished_at_ms=txn.now_ms, reason=f"rolled back: {cmd.reason}")
    reason = ""
    if champion_deleted:
        reason = f"the branch cannot resume because its champion {takeover.champion[:12]} has been deleted"
    elif _have_training_states_expired(txn, parent, takeover):
        reason = "the branch cannot resume because its training states have expired"
    if takeover.status is BranchStatus.RUNNING and reason:
        txn.branches.change(branch.branch, status=BranchStatus.CANCELLED, reason=reason)
        txn.emit("BranchEnded", branch.branch, config=parent, status=BranchStatus.CANCELLED, reason=reason)
    elif takeover.status is BranchStatus.RUNNING:
        _mark_branch_running(txn, branch.branch)
    record_champion_change(txn, parent, f"that before {branch.branch} (rolled back)")
    txn.emit("BranchTakenBack", branch.branch, config=parent, reason=cmd.reason)
    champion = champion_to_restore or previous
    result = {"branch": branch.branch, "champion": champion, "previous": previous}
    return result | {"settings": sorted(takeover.settings)} | name_changed_experiments(txn)


def _is_champion_from_attempt(txn: Txn, branch: Branch) -> bool:
    """Return whether the parent's champion has the network of this growth attempt, which a rollback must remove.

    Raises Refused if the network has grown again since.
    """
    if not branch.growth:
        return False
    parent = branch.spec.parent
    champion = txn.state.index.champions[parent]
    attempt = find_growth_attempt_of_model(txn.state, champion)
    if attempt is None:
        # A restore can lose the row of a later attempt. The models that are recovered from it join the current line.
        first_model = line_changes.find_first_model_of_line(txn.state, parent, champion)
        return branch.taken_over is not None and first_model == branch.taken_over.champion
    if attempt.taken_over is not None and attempt.seq > branch.seq:
        raise Refused(
            Code.CONFLICT,
            f"the network of {parent} has grown again since {branch.branch}; roll back {attempt.branch} first",
        )
    return attempt.branch == branch.branch


def _have_training_states_expired(txn: Txn, parent: str, takeover: TakeoverUndoRecord) -> bool:
    """Return whether a branch trains with state, and retention no longer keeps the states that it had."""
    state = txn.state
    if not txn.cluster.supports(LATE_TAKEOVER_UNDO) or txn.now_ms < takeover.at_ms + state.retention.work_ms:
        return False
    return state.keeps_training_state(parent)


def _update_setting_version_in_undo_records(txn: Txn, setting: str, old_version: int, new_version: int) -> None:
    """Keep an earlier take-over reversible after its setting text was restored under a new version number."""
    for key, branch in sorted(txn.branches.rows.items()):
        takeover = branch.taken_over
        if takeover is not None and setting in takeover.settings and takeover.settings[setting][1] == old_version:
            settings = {**takeover.settings, setting: (takeover.settings[setting][0], new_version)}
            txn.branches.change(key, taken_over=replace(takeover, settings=settings))


def _choose_champion_to_restore(txn: Txn, parent: str, replaced: str) -> str:
    """Return the champion to restore: the replaced champion, unless it has since been returned to its own branch."""
    if txn.models.require(replaced).config == parent:
        return replaced
    return next(iter(queries.champion_history(txn.state, parent)[1:]), "")


def _mark_branch_running(txn: Txn, branch: str) -> None:
    """Mark a branch as running and reset its start time, so that earlier failures do not count."""
    txn.branches.change(branch, status=BranchStatus.RUNNING, reason="", started_at_ms=txn.now_ms, finished_at_ms=0)
    if (row := txn.branches.require(branch)).comparison:
        txn.branches.put(branch, replace(row, comparison=UNSET))


def restart_branch(txn: Txn, branch: str, like: str, changes: Mapping[str, str]) -> None:
    """Restart a branch with new overrides, from the champion of the branch `like` in the same group."""
    target, source = txn.branches.require(branch), txn.branches.require(like)
    group = target.spec.parent, target.spec.group
    for member in (target, source):
        # The branch being restarted may have failed; the source branch must be running.
        is_active = member.status is BranchStatus.RUNNING or (member is target and member.status is BranchStatus.FAILED)
        if not is_active or (member.spec.parent, member.spec.group) != group:
            raise Refused(Code.CONFLICT, f"branch {member.branch!r} is not running in the same group as {branch!r}")
    spec = replace(target.spec, changes=dict(changes))
    _apply_and_validate_overrides(txn, spec)
    index, reason = txn.state.index, stored_texts.BRANCH_RESTARTED.render(txn, source=like)
    _cancel_open_work(txn, target, reason)
    for _, digest in index.candidates.get(branch, ()):
        reject_candidate(txn, digest, Evidence(kind="operator", note=reason))
    model_registry.demote_champion(txn, branch, index.champions.get(branch, ""))
    txn.branches.change(branch, spec=spec, model=index.champions.get(like, ""), since=txn.next_seq())
    record_champion(txn, branch, index.champions.get(like, ""), PeriodCause.INHERITED, f"the champion of {like}")
    line_changes.start_branch_line(txn, branch, index.champions.get(like, ""))
    _mark_branch_running(txn, branch)
    txn.emit("BranchRestarted", branch, config=spec.parent, like=like, changes=", ".join(changes.values()))

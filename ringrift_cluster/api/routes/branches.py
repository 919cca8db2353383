"""Routes for experiment branches, which fork a game config to try different training settings."""

from __future__ import annotations

import asyncio

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import LATEST, read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_all
from ringrift_cluster.operations.experiments import branch_changes, branch_views
from ringrift_cluster.protocol.branches import BranchEnd, BranchesEnded, BranchFilter, BranchList
from statemachine.commands.branches import EndBranch
from statemachine.schema.branches import BranchStatus

router = Router("branches")


@router.get("/branches", dependencies=[READ])
async def list_branches(call: RequestContext, query: BranchFilter) -> BranchList:
    """List experiment branches, newest first.

    Each entry shows how the branch differs from its parent config, the resources that its runs have used, and whether
    it learns better in the same machine time.
    """
    groups, outlooks, after = await read_state(
        call, lambda state: branch_views.read_experiment_page(state, query), query
    )
    parents = sorted({group.parent for group in groups})
    snapshots = await read_state_per_key(call, lambda _: parents, branch_views.snapshot_config_unless_deleted, query)
    families = {family.parent: family for family, _ in filter(None, snapshots)}
    ratings = {source.config: await call.services.ratings.get_ratings(source) for _, source in filter(None, snapshots)}
    views = [
        await asyncio.to_thread(
            branch_views.build_branch_view, families[entry.parent], entry, ratings[entry.parent], outlooks
        )
        for entry in groups
        if entry.parent in families
    ]
    return BranchList(views, after)


@router.write
async def stop_branch(call: RequestContext, body: BranchEnd) -> BranchesEnded:
    runs = await read_state(call, lambda state: branch_changes.find_branch_runs_by_name(state, body), LATEST)
    running = [run.branch for run in runs if run.status is BranchStatus.RUNNING]
    await commit_all(call, [EndBranch(key, str(BranchStatus.CANCELLED), body.reason) for key in running])
    return BranchesEnded(running, call.index or 0)

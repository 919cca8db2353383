"""Clusters below the minimum feature level: the data that an old release left, and the two ways to upgrade it.

Today's controllers and agents never run at such a level, so a script proposes the commands of the old release.
"""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.cluster import UpgradeOldCluster
from statemachine.commands.jobs import ReportJob
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.peers import JoinPeer
from statemachine.commands.tokens import RedeemToken
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.errors import Done
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Evidence, Input
from tests.simulation.cluster.administrator import REASON
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.programs import SHUFFLE
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config, omit_later_fields
from tests.simulation.cluster.simulation import Simulation
from tests.simulation.cluster.world import World
from tests.support.state_machine import change_setting, digest_of

#: The number of self-play jobs and of exports. From feature level 4 on, only the newest export is retained.
JOBS_PER_STAGE = 3


def write_old_history(run: Simulation) -> None:
    """Register the nodes, and give `SOLO_CONFIG` a champion that a rollback has restored, games and exports."""
    world = run.world
    for machine in world.machines.values():
        _register_node(world, machine)
    if world.state.config(SOLO_CONFIG) is None:
        config = build_game_config(nodes=1, promote="test", has_stages=False, keeps_state=False)
        _propose(world, change_setting(f"config/{SOLO_CONFIG}", omit_later_fields(config, world.release_level)))
    champion, successor = (run.administrator.import_model(SOLO_CONFIG) for _ in range(2))
    evidence = Evidence("operator", note=REASON)
    _propose(world, PromoteModel(SOLO_CONFIG, champion, "", evidence))
    _propose(world, PromoteModel(SOLO_CONFIG, successor, champion, evidence))
    _propose(world, RollbackModel(SOLO_CONFIG, champion, successor, REASON))
    # Below feature level 6, only these IDs show that the items belong to the pipeline.
    for number in range(JOBS_PER_STAGE):
        name, inputs = f"selfplay-{SOLO_CONFIG}-{number}", (Input("model", champion),)
        _complete_item(
            run, AddWork(name, "selfplay", SOLO_CONFIG, template="run", params={"games": "50"}, inputs=inputs)
        )
        _complete_item(
            run, AddWork(f"training-{SOLO_CONFIG}-g0-{number}-{SHUFFLE}", SHUFFLE, SOLO_CONFIG, template="run")
        )


def upgrade_old_cluster(run: Simulation) -> None:
    """Restart all nodes with the new release. The first leader then appends the upgrade."""
    world = run.world
    _install_new_release(world)
    for machine in world.machines.values():
        machine.restart_node()
    world.cluster.restart_voters()
    _propose(world, UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL))


def restore_old_backup(run: Simulation) -> None:
    """Back up the old cluster, and restore the backup with the new release."""
    run.administrator.back_up()
    _install_new_release(run.world)
    run.administrator.restore()


def _install_new_release(world: World) -> None:
    world.release_level = SUPPORTED_FEATURE_LEVEL
    for machine in world.machines.values():
        machine.install_release(SUPPORTED_FEATURE_LEVEL)


def _register_node(world: World, machine: Machine) -> None:
    name = machine.name
    if machine.join_token:
        machine.token_digest = digest_of(f"token {world.next_serial()}")
        _propose(world, RedeemToken(machine.join_token, name, machine.token_digest))
    _propose(world, JoinPeer(name, machine.incarnation, machine.boot_id, machine.role, f"http://{name}", machine.facts))


def _complete_item(run: Simulation, item: AddWork) -> None:
    world, voter = run.world, run.world.machines["voter"]
    _propose(world, item)
    _propose(world, PlaceWork(item.work, voter.name, voter.incarnation))
    job = world.state.jobs[world.state.work[item.work].job]
    _propose(world, ReportJob(job.job, job.fence, "running"))
    result = run.programs.build_result(job, world.state.work[item.work])
    world.file_sizes.update((output.digest, output.size_bytes) for output in result.outputs)
    run.storage.store(voter, (output.digest for output in result.outputs))
    _propose(world, result)


def _propose(world: World, command: Command) -> None:
    # The clock must advance, because rows store the time 0 for events that have not happened.
    (result,) = world.cluster.apply(command, step_ms=100)
    assert isinstance(result, Done), f"the old cluster needs {command}, but got {result}"

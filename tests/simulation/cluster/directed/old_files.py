"""Scenarios in which old games, old models and imports meet limits, full disks and outages."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine import queries
from statemachine.commands.artifacts import AddHolder, QueueGames
from statemachine.commands.configs import PauseConfig
from statemachine.commands.models import PromoteModel, RefuseModel
from statemachine.commands.orphans import Origin, RegisterOrphan2
from statemachine.commands.work import AddWork
from statemachine.schema.models import ModelStatus
from statemachine.settings import Retention
from statemachine.types import Evidence, Input, Needs
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.directed.transfers import add_storage_node
from tests.simulation.cluster.disks import MARGIN_BYTES, RECOVERY_BYTES
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.old_file_limits import DOCUMENTED_LIMITS
from tests.simulation.cluster.scenario import RETENTION, SOLO_CONFIG, build_game_config
from tests.simulation.cluster.strengths import Weights
from tests.simulation.cluster.units import GIB, MINUTE_MS
from tests.simulation.cluster.users import REASON
from tests.simulation.cluster.world import SMALL_FILE_BYTES
from tests.support.state_machine import change_setting, digest_of

#: Three windows have six files, so half of the files that a scenario plays are old.
WINDOW_GAMES, PLAYED_FILES = 100, 12
OLD_CHAMPIONS = 3
ITEM = "report"


def _start_cluster(run: DirectedRun, *, gpu_nodes: int = 2, **retention_settings: int) -> None:
    run.start_cluster(gpu_nodes)
    run.limit_old_files(DOCUMENTED_LIMITS)
    retention = replace(RETENTION, former_models=Retention().former_models, **retention_settings)
    run.send(change_setting("retention", retention))


def _add_config(run: DirectedRun) -> None:
    config = build_game_config(nodes=1, promote="always", has_stages=False)
    selfplay = replace(config.selfplay, ahead_games=2 * WINDOW_GAMES)
    training = replace(config.training, window_games=WINDOW_GAMES, games_between=WINDOW_GAMES, window_growth_percent=0)
    gate = replace(config.gate, watch_games=0, rating_games=0)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, selfplay=selfplay, training=training, gate=gate)))


def _play_and_pause(run: DirectedRun) -> list[str]:
    """Return the game files, oldest first."""
    _add_config(run)
    run.wait_until(lambda: len(run.list_files("games")) >= PLAYED_FILES)
    run.send(PauseConfig(SOLO_CONFIG))
    run.wait_until(lambda: not any(run.state.index.live_jobs.values()))
    run.run_for(minutes=10)
    return run.list_files("games")


def _add_trained_model(run: DirectedRun, status: ModelStatus = ModelStatus.CANDIDATE) -> str:
    """Register a large model as the output of an earlier cluster's job, which is quicker than training it."""
    job = f"training-{run.world.next_serial()}.1"
    digest = digest_of(job)
    run.programs.weights[digest] = Weights(0)
    run.world.file_sizes[digest] = GIB
    run.storage.store(run.world.machines["voter"], [digest])
    run.send(RegisterOrphan2(digest, GIB, "model", ("voter",), SOLO_CONFIG, status=status, origin=Origin(job=job)))
    return digest


def _promote_until_champions_are_old(run: DirectedRun) -> list[str]:
    """Return the old champions, oldest first."""
    _add_config(run)
    run.send(PauseConfig(SOLO_CONFIG))
    digests = []
    for _ in range(OLD_CHAMPIONS + run.state.retention.former_models + 1):
        champion = queries.champion_digest(run.state, SOLO_CONFIG)
        digests.append(_add_trained_model(run))
        run.send(PromoteModel(SOLO_CONFIG, digests[-1], champion, Evidence("operator", note=REASON)))
    return digests[:OLD_CHAMPIONS]


def _add_worker(run: DirectedRun, name: str) -> Machine:
    return run.add_node(Machine(name, build_facts(name, slots=1)))


def exceed_limits_of_old_games(run: DirectedRun) -> None:
    _start_cluster(run)
    games = _play_and_pause(run)
    run.limit_old_files(DOCUMENTED_LIMITS._replace(games=4))
    run.run_for(minutes=25)
    run.limit_old_files(DOCUMENTED_LIMITS._replace(size_bytes=2 * SMALL_FILE_BYTES))
    run.run_for(minutes=25)
    assert run.list_files("games") == games[-8:]


def exceed_limits_of_old_champions(run: DirectedRun) -> None:
    """The limit on files costs the oldest champion, and a lack of room costs the next one."""
    _start_cluster(run, gpu_nodes=0)
    champions = _promote_until_champions_are_old(run)
    run.run_for(minutes=15)
    run.limit_old_files(DOCUMENTED_LIMITS._replace(models=OLD_CHAMPIONS - 1))
    run.run_for(minutes=10)
    run.storage.disks.fill(run.world.machines["voter"], room_bytes=MARGIN_BYTES - 1)
    run.run_for(minutes=5)
    assert [digest for digest in champions if digest in run.state.artifacts] == champions[2:]


def reject_many_models(run: DirectedRun) -> None:
    """The oldest rejected model is an import. A lack of room costs the next one, and no older champion."""
    _start_cluster(run, gpu_nodes=0, rejected_models=Retention().rejected_models)
    champions = _promote_until_champions_are_old(run)
    rejected = [run.administrator.import_model(SOLO_CONFIG)]
    run.send(RefuseModel(SOLO_CONFIG, rejected[0], REASON))
    rejected += [_add_trained_model(run, ModelStatus.REJECTED) for _ in range(run.state.retention.rejected_models + 4)]
    run.run_for(minutes=15)
    run.storage.disks.fill(run.world.machines["voter"], room_bytes=MARGIN_BYTES - 1)
    run.run_for(minutes=5)
    assert [digest for digest in champions + rejected if digest not in run.state.artifacts] == rejected[1:2]


def fill_disk_of_store(run: DirectedRun) -> None:
    """The voter first lacks the room of two files, and then is low on disk space."""
    _start_cluster(run)
    games = _play_and_pause(run)
    voter = run.world.machines["voter"]
    run.storage.disks.fill(voter, room_bytes=MARGIN_BYTES - 2 * SMALL_FILE_BYTES)
    run.run_for(minutes=5)
    kept_games = run.list_files("games")
    run.storage.disks.fill(voter, room_bytes=-GIB)
    run.run_for(minutes=25)
    assert (kept_games, run.list_files("games")) == (games[2:], games[-6:])


def fill_one_of_two_stores(run: DirectedRun) -> None:
    """The disk is not so full that the node evicts the spare copies of all games."""
    _start_cluster(run)
    stores = [add_storage_node(run, name) for name in ("nas-1", "nas-2")]
    games = _play_and_pause(run)
    run.wait_until(lambda: all(digest in store.disk for digest in games for store in stores))
    run.storage.disks.fill(stores[0], room_bytes=RECOVERY_BYTES + GIB)
    run.run_for(minutes=45)
    assert run.list_files("games") == games
    assert games[0] not in stores[0].disk


def switch_off_store_for_long(run: DirectedRun) -> None:
    _start_cluster(run, dead_peer_ms=10 * MINUTE_MS)
    store = add_storage_node(run, "nas")
    games = _play_and_pause(run)
    run.lose_other_copies(games[0], store)
    # The last copy of a model or a state would keep the node in the cluster.
    run.storage.store(run.world.machines["voter"], store.disk.files.keys() - {games[0]})
    store.power_off()
    run.run_for(minutes=20)
    store.power_on()
    run.run_for(minutes=10)
    assert games[0] in store.disk


def restore_without_store(run: DirectedRun) -> None:
    """The restored voter has the files of the backup, and the lost storage node counts as alive at first."""
    _start_cluster(run)
    store = add_storage_node(run, "nas")
    games = _play_and_pause(run)
    run.administrator.back_up()
    store.power_off()
    run.administrator.restore()
    voter = run.world.machines["voter"]
    run.storage.store(voter, games)
    # A real node lists its store as soon as it starts.
    for digest in games:
        run.send(AddHolder(digest, voter.name))
    run.storage.disks.release_cached_old_files(voter)
    run.run_for(minutes=15)
    if not all(digest in voter.disk for digest in games):
        run.world.findings.report(Rule.OLD_FILES, "the restored voter has deleted the only copies of old games")


def play_after_import(run: DirectedRun) -> None:
    """Fewer played games are retained than it takes, by default, to replace the imported games."""
    _start_cluster(run, window_multiple=2)
    _add_config(run)
    digest = digest_of("imported games")
    run.storage.store(run.world.machines["voter"], [digest])
    run.send(QueueGames(digest, SMALL_FILE_BYTES, SOLO_CONFIG, "voter", WINDOW_GAMES))
    run.wait_until(lambda: run.world.event_counts["faded import"] >= 3)


def keep_second_copies_of_old_champions(run: DirectedRun) -> None:
    _start_cluster(run, gpu_nodes=0)
    worker = _add_worker(run, "worker")
    champions = _promote_until_champions_are_old(run)
    run.run_for(minutes=45)
    assert all(digest in worker.disk for digest in champions)


def read_old_champion_repeatedly(run: DirectedRun) -> None:
    """The file has its copies on two storage nodes, so the worker has it only for its jobs."""
    _start_cluster(run, gpu_nodes=0)
    for name in ("nas-1", "nas-2"):
        add_storage_node(run, name)
    _add_worker(run, "worker")
    inputs = (Input("model", _promote_until_champions_are_old(run)[0]),)
    for number in range(40):
        run.send(AddWork(f"{ITEM}-{number}", "report", template="run", needs=Needs(peers=("worker",)), inputs=inputs))
    run.run_for(minutes=45)


def require_space_of_old_champions(run: DirectedRun) -> None:
    """The worker has the second copies, and so it can neither give up the files nor treat them as cached."""
    _start_cluster(run, gpu_nodes=0)
    worker = _add_worker(run, "worker")
    champions = _promote_until_champions_are_old(run)
    run.wait_until(lambda: all(digest in worker.disk for digest in champions))
    run.storage.disks.fill(worker, room_bytes=GIB)
    needs = Needs(peers=("worker",), disk_bytes=3 * GIB)
    run.send(AddWork(ITEM, "report", template="run", needs=needs))
    run.run_for(minutes=10)
    if not run.state.work[ITEM].grants:
        run.world.findings.report(Rule.OLD_FILES, "an item waits for the disk space that old champions occupy")

"""The controllers of release 0.5.0 write a log. After the upgrade, every config continues where that release would."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.peers import JoinPeer
from statemachine.errors import Done
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.models.training_line import OFF_LINE, find_head
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.types import PeerFacts
from tests.compat.upgrade import unpack
from tests.support.log_digests import replay_log
from tests.support.staged_pipelines import Pipeline

pytestmark = pytest.mark.long("test-upgrade")

#: Runs in the tree of release 0.5.0. It writes the log, and for each round the digest and each config's next inputs.
PROGRAM = """
import sys, msgspec
from ringrift_cluster.controllers.training import train
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.work import AddWork
from statemachine.machine import StateMachine
from tests.ringrift_cluster.controllers.training.test_stages import Pipeline

log, rounds, apply_entry = [], [], StateMachine.apply
StateMachine.apply = lambda machine, *entry: (log.append(entry), apply_entry(machine, *entry))[1]
fleet = Pipeline(score=3)
state, key = fleet.state, fleet.key
fleet.run_until(lambda: len(fleet.trained()) == 3)
fleet.apply(StartBranches((BranchSpec(f"{key}.fork", key, "fork"),)))
fleet.apply(AddWork("mine", "report", key), AddWork(f"selfplay-{key}-mine", "report", key))
for _ in range(30):
    fleet.run_round()
    fleet.run_policies()
    heads = {}
    for name in (key, f"{key}.fork"):
        parent = train._choose_parent_model(state, name, state.config(name))
        heads[name] = [file.digest for file in train._choose_model_and_state_inputs(state, name, parent)]
    rounds.append((len(log), fleet.elapsed_ms, fleet.machine.chain, heads))
sys.stdout.buffer.write(msgspec.msgpack.encode((log, rounds)))
"""


def test_every_config_continues_from_the_same_model_and_state(tmp_path: Path) -> None:
    tree = unpack("8e63233", tmp_path / "release")
    log, rounds = msgspec.msgpack.decode(subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tree))
    situations = set()
    for length, elapsed_ms, chain, heads in rounds:
        fleet = Pipeline(score=3)
        fleet.machine, fleet.elapsed_ms = replay_log(log[:length]), elapsed_ms
        state = fleet.state
        assert fleet.machine.chain == chain
        running_tests = [name for name, test in state.gauntlets.items() if test.status is GauntletStatus.RUNNING]
        open_stages = [item for item in state.work.values() if item.status in OPEN_WORK and item.spec.template == "fit"]
        situations |= {"gate"} if running_tests else set()
        situations |= {"training"} if open_stages else set()

        facts = PeerFacts(cpu_slots=1, feature_level=SUPPORTED_FEATURE_LEVEL)
        fleet.apply(*(JoinPeer(name, 1, f"boot-{name}", "follower", f"http://{name}", facts) for name in fleet.names))
        assert isinstance(fleet.apply(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))[0], Done)
        assert {key: [head.model, head.state] for key in heads if (head := find_head(state, key))} == heads

        targets = {key: len(fleet.trained(key)) + 2 for key in heads}
        fleet.run_until(lambda: all(len(fleet.trained(key)) >= count for key, count in targets.items()))  # noqa: B023
        assert all(state.work[item.work].status is WorkStatus.COMPLETED for item in open_stages)
        assert all(state.gauntlets[name].status is not GauntletStatus.ABANDONED for name in running_tests)
        assert all(model.evidence != OFF_LINE for model in state.models.values())
        assert {state.work[name].status for name in ("mine", f"selfplay-{fleet.key}-mine")} == {WorkStatus.PENDING}
    assert situations == {"gate", "training"}

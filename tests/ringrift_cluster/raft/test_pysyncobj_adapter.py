"""The pysyncobj internals that the adapter relies on exist, and no data is unpickled."""

from __future__ import annotations

import pickle
import socket
import subprocess
import sys

import pysyncobj
import pytest

from ringrift_cluster.raft import pysyncobj_adapter
from ringrift_cluster.raft.messages import AppendEntries
from ringrift_cluster.raft.options import RaftLimits, RaftTiming
from ringrift_cluster.raft.pysyncobj_adapter import VoterSyncObj, build_pysyncobj_settings, private_syncobj
from statemachine.errors import Halt
from tests.ringrift_cluster.raft.single_voter import SingleVoter, UnpatchedSyncObj
from tests.support.messages import build_mention_pattern


@pytest.mark.parametrize("name", pysyncobj_adapter.ATTRIBUTES)
def test_the_private_attribute_exists(name):
    assert name in vars(UnpatchedSyncObj())


def test_the_method_that_is_replaced_exists():
    assert callable(getattr(private_syncobj.SyncObj, pysyncobj_adapter.APPLY_ENTRIES))
    assert vars(VoterSyncObj)[pysyncobj_adapter.APPLY_ENTRIES]


@pytest.mark.parametrize("name", sorted(build_pysyncobj_settings(RaftTiming(), RaftLimits())))
def test_the_setting_exists(name):
    assert name in vars(pysyncobj.SyncObjConf())


@pytest.mark.parametrize("name", sorted(pysyncobj_adapter.REPLACED))
def test_patched_names_exist_and_are_patched_only_in_our_copy(name):
    assert getattr(private_syncobj, name) is pysyncobj_adapter.REPLACED[name]
    assert getattr(pysyncobj.syncobj, name) is not pysyncobj_adapter.REPLACED[name]


@pytest.mark.system
def test_a_program_that_runs_a_voter_can_use_pysyncobj_for_itself(tmp_path):
    code = """
import socket, sys
from pathlib import Path
import pysyncobj.syncobj as theirs
before = dict(vars(theirs))
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.voter_replica import RaftReplica
with socket.create_server(("127.0.0.1", 0)) as free:
    address = f"127.0.0.1:{free.getsockname()[1]}"
RaftReplica.start(VoterConfig("a", {"a": address}, Path(sys.argv[1])))
assert dict(vars(theirs)) == before

class Counter(theirs.SyncObj):
    value = 0
    @theirs.replicated
    def add(self):
        self.value += 1

counter = Counter(None, [], theirs.SyncObjConf(autoTick=False))
counter._onTick()
"""
    subprocess.run([sys.executable, "-c", code, str(tmp_path)], check=True, timeout=60)


def test_the_states_have_their_numbers():
    states = private_syncobj._RAFT_STATE
    assert (states.FOLLOWER, states.CANDIDATE, states.LEADER) == (0, 1, 2)
    assert (pysyncobj_adapter.FOLLOWER, pysyncobj_adapter.CANDIDATE, pysyncobj_adapter.LEADER) == (0, 1, 2)


def test_the_configuration_is_valid():
    pysyncobj.SyncObjConf(**build_pysyncobj_settings(RaftTiming(), RaftLimits())).validate()


def test_there_is_one_replicated_method():
    methods = {n for n in dir(VoterSyncObj) if getattr(getattr(VoterSyncObj, n), "replicated", False)}
    assert methods == {"entry", "entry_v0"}


def test_only_a_leader_appends(tmp_path):
    voter = SingleVoter(tmp_path)
    with pytest.raises(RuntimeError):
        voter.node.sync_obj.append(b"x")
    assert voter.node.journal.last_index == 1
    voter.win_election()
    last = voter.node.journal.last_index
    voter.node.sync_obj.append(b"x")
    assert voter.node.journal.last_index == last + 1


class Bomb:
    exploded = False

    def __reduce__(self) -> tuple[object, tuple[()]]:
        return _explode, ()


def _explode() -> None:
    Bomb.exploded = True


def test_a_pickle_in_an_entry_is_bytes_and_nothing_else(tmp_path):
    voter = SingleVoter(tmp_path)
    with pytest.raises(Halt, match=build_mention_pattern(2)):
        voter.receive_from("b", AppendEntries(1, 2, 1, 0, [(b"\x00" + pickle.dumps(Bomb()), 2, 1)]))
    assert not Bomb.exploded
    assert pysyncobj_adapter.RawBytesPickler.loads(pickle.dumps(Bomb()))[0] == 0
    assert not Bomb.exploded


def test_nothing_is_pickled():
    with pytest.raises(TypeError):
        private_syncobj.pickle.dumps((0, (b"x",)))


def test_the_socket_module_still_formats_addresses() -> None:
    assert socket.inet_ntop(socket.AF_INET, bytes((127, 0, 0, 1))) == "127.0.0.1"

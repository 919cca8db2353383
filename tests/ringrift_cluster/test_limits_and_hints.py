"""Limits apply to the right values, and hints refer to the actual problem."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from executors.workloads import cma_es
from ringrift_cluster.api import forward
from ringrift_cluster.extensions.ssh_hosts.new_tournaments import parse_participants
from ringrift_cluster.monitoring import history_metrics
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ssh_tournaments import SshTournamentRun
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import PeerStatus
from statemachine.types import PeerFacts
from tests.support.state_machine import StateMachineCluster


def test_the_optimizer_usage_names_its_own_module(capsys: pytest.CaptureFixture[str]):
    with pytest.raises(SystemExit):
        cma_es.main(["--help"], Mock())
    assert cma_es.__name__ in capsys.readouterr().out


def test_a_long_query_is_refused_with_the_query_limit():
    call = Mock(caller=Mock(scope=forward.Scope.ADMIN))
    with pytest.raises(Problem, match=rf"query.* {forward.MAX_QUERY_CHARS} "):
        forward.check_forwarding_allowed(
            call, forward.ForwardedRequest("GET", "/status", "x" * (forward.MAX_QUERY_CHARS + 1))
        )


@pytest.mark.parametrize("tiers", [f"D{'1' * 5000}-D3", f"D1-D{'1' * 5000}"], ids=["lower", "upper"])
def test_a_huge_tier_bound_is_refused(tiers: str):
    with pytest.raises(Problem):
        parse_participants(SshTournamentRun(run_id="run", board="square8", tiers=tiers))
    assert parse_participants(SshTournamentRun(run_id="run", board="square8", tiers="D9-D11")) == ["D9", "D10", "D11"]


def test_dead_nodes_do_not_count_towards_the_node_limit(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(history_metrics, "MAX_NODES", 1)
    cluster = StateMachineCluster()
    cluster.apply(
        *(JoinPeer(name, 1, "boot", "follower", "", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)) for name in "abc")
    )
    peers = dict(cluster.state.peers.items())
    peers["a"] = replace(peers["a"], status=PeerStatus.DEAD)
    monkeypatch.setattr(cluster.state, "peers", peers)
    assert [name for name in history_metrics.collect_state_metrics(cluster.state) if name.startswith("node/")] == [
        "node/b/jobs"
    ]

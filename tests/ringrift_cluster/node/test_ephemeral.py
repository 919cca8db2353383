"""How signals and a removal from the cluster stop an ephemeral node."""

from __future__ import annotations

import signal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.config.members import OWN_TOKEN_FILE
from ringrift_cluster.node.follower_checks import shut_down_follower_if_needed
from ringrift_cluster.node.shutdown import EXIT_HALTED, NodeShutdown
from ringrift_cluster.protocol.token_ends import TokenEnd


@pytest.fixture
def shutdown(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("os._exit", lambda code: pytest.fail(f"exit {code}"))
    shutdown = NodeShutdown(stop_jobs=False, handover_s=600.0)
    yield shutdown
    shutdown.cancel_deadline()


def test_later_signals_neither_interrupt_nor_extend_a_handover(shutdown: NodeShutdown):
    shutdown.on_signal(signal.SIGUSR1)
    deadline_s = shutdown.deadline_s
    for number in (signal.SIGTERM, signal.SIGTERM, signal.SIGUSR1):
        shutdown.on_signal(number)
    assert shutdown.deadline_s == deadline_s is not None


def test_a_restart_is_not_a_handover(shutdown: NodeShutdown):
    shutdown.begin(ShutdownRequest("requested", stop_jobs=False, restart=True))
    assert (shutdown.deadline_s, shutdown.will_restart) == (None, True)


def build_halted_replica(code: str) -> Any:
    return SimpleNamespace(halt_code=code, status=lambda: SimpleNamespace(halted="the token is no longer valid"))


@pytest.mark.parametrize(
    ("reason", "restarts", "code"), [(TokenEnd.NODE_EXPIRED, True, 0), (TokenEnd.OTHER, False, EXIT_HALTED)]
)
def test_a_node_joins_again_after_a_partition_but_not_after_a_revocation(
    shutdown: NodeShutdown, reason: str, restarts: bool, code: int
):
    config: Any = SimpleNamespace(node_id="pod", join_token="secret")
    replica: Any = build_halted_replica(reason)
    shut_down_follower_if_needed(config, shutdown, replica, replica, "")
    assert (shutdown.will_restart, shutdown.exit_code, shutdown.deadline_s) == (restarts, code, None)


@pytest.mark.parametrize(
    ("reason", "join_token", "joins_again"),
    [
        (TokenEnd.NODE_NOT_REGISTERED, "secret", True),
        (TokenEnd.NODE_NOT_REGISTERED, None, False),
        (TokenEnd.OTHER, "secret", False),
    ],
)
def test_a_node_discards_its_token_only_if_it_registered_too_late_and_can_join_again(
    shutdown: NodeShutdown, tmp_path: Path, reason: str, join_token: str | None, joins_again: bool
):
    (tmp_path / OWN_TOKEN_FILE).write_text("old")
    config: Any = SimpleNamespace(node_id="box", join_token=join_token, data_dir=tmp_path)
    replica: Any = build_halted_replica(reason)
    shut_down_follower_if_needed(config, shutdown, replica, replica, "")
    assert (shutdown.will_restart, shutdown.exit_code) == (joins_again, 0 if joins_again else EXIT_HALTED)
    assert (tmp_path / OWN_TOKEN_FILE).exists() != joins_again


def test_a_node_that_cannot_discard_its_token_halts_instead_of_restarting(shutdown: NodeShutdown, tmp_path: Path):
    (tmp_path / OWN_TOKEN_FILE).mkdir()
    config: Any = SimpleNamespace(node_id="box", join_token="secret", data_dir=tmp_path)
    replica: Any = build_halted_replica(TokenEnd.NODE_NOT_REGISTERED)
    shut_down_follower_if_needed(config, shutdown, replica, replica, "")
    assert (shutdown.will_restart, shutdown.exit_code) == (False, EXIT_HALTED)

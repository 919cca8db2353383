"""Only `elo` waits for the first rating fit of a long history."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from ringrift_cluster.cli.commands.elo import OUTDATED_NOTE
from ringrift_cluster.client import Client, Unreachable
from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.protocol.elo import RankingTable
from tests.ringrift_cluster.cli.commands.test_expired_details import load_expired_details
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import CONFIG


def test_other_commands_need_no_fit(cli: Any, voter: FakeVoter, monkeypatch: pytest.MonkeyPatch) -> None:
    load_expired_details(voter)
    monkeypatch.setattr(RatingCache, "require_fit", require_fit := Mock())
    for words in (("models",), ("games", "list"), ("matches", "list", "--config", CONFIG, "--player", "heuristic")):
        cli(*words)
    require_fit.assert_not_called()


def test_elo_asks_a_busy_node_again_and_marks_an_outdated_fit(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    responses = [Unreachable(Mock(detail="timed out")), RankingTable({CONFIG: []}, outdated=[CONFIG])]
    monkeypatch.setattr(Client, "elo", Mock(side_effect=responses))
    assert OUTDATED_NOTE in " ".join(cli("elo").split())

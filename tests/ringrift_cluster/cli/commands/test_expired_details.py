"""Responses and output say when details have expired."""

from __future__ import annotations

from typing import Any

from ringrift_cluster.client import Client
from ringrift_cluster.protocol.gauntlets import GauntletFilter
from tests.support.expiring_details import GAMES, build_cluster_with_expired_details
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import CONFIG


def load_expired_details(voter: FakeVoter) -> None:
    tables = build_cluster_with_expired_details().state.tables
    voter.machine.state.load({name: rows.values() for name, rows in tables.items() if name != "voters"})


def test_the_commands_for_matches_count_the_expired_matches(cli: Any, voter: FakeVoter, url: str) -> None:
    load_expired_details(voter)
    cli("settings", "change", "retention", "expire_details=false")
    with Client(url) as client:
        assert [client.matches(config=config).expired for config in ("", CONFIG, "other")] == [1, 1, 0]
    note = cli("matches", "list").splitlines()[-1]
    assert mentions(note, 1)
    assert note in " ".join(cli("matches", "void", "--node", "a").split())


def test_a_test_keeps_its_totals_and_an_item_counts_its_unlisted_inputs(cli: Any, voter: FakeVoter, url: str) -> None:
    load_expired_details(voter)
    with Client(url) as client:
        history = client.gauntlet_history("gate")
        (note,) = client.gauntlet_results(GauntletFilter()).reviews["gate"].notes
    assert (history.has_expired, history.points, history.pairs) == (True, [], [1, 0, 0, 0, 3])
    assert note in " ".join(cli("tests", "show", "gate").split())
    (inputs,) = (line for line in cli("work", "show", "train").splitlines() if "games-0" in line)
    assert mentions(inputs, len(GAMES) - 1)

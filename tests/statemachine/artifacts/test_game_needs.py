"""Which game files training needs: those of the retained windows, and those that a rollback would need again."""

from __future__ import annotations

import pytest

from statemachine.artifacts.needs import FileNeeds
from statemachine.commands.artifacts import AddGames, DropHolder
from statemachine.commands.branches import BranchSpec, StartBranches, TakeOverBranch
from tests.support.champions import digests, play, playing
from tests.support.state_machine import CONFIG, StateMachineCluster, digest_of


def collect_needed_games(cluster: StateMachineCluster) -> set[str]:
    return FileNeeds(cluster.state).collect_needed_games(CONFIG)


def test_an_import_displaces_no_played_games() -> None:
    cluster = playing()
    play(cluster, "g0")
    cluster.apply_steps(*(AddGames(digest_of(name), 9, CONFIG, "a", 100) for name in ("older", "newer")))
    assert collect_needed_games(cluster) == set(digests("g0"))


def test_a_lost_file_displaces_no_older_file() -> None:
    cluster = playing()
    play(cluster, "g0", "g1", "g2", "lost")
    cluster.apply_steps(DropHolder(digest_of("lost"), "a"))
    assert collect_needed_games(cluster) == set(digests("g1", "g2", "lost"))


@pytest.mark.parametrize("changes", [{}, {"training.window_games": "1"}], ids=["displaced", "smaller window"])
def test_the_games_from_before_a_branch_promotion_are_needed_while_it_can_be_undone(changes: dict[str, str]) -> None:
    cluster, branch = playing(), f"{CONFIG}.better"
    play(cluster, "g0", "g1", "g2")
    cluster.apply_steps(StartBranches((BranchSpec(branch, CONFIG, "better", changes),)))
    play(cluster, "b0", "b1", config=branch)
    cluster.apply_steps(TakeOverBranch(branch, "try"))
    assert collect_needed_games(cluster) == set(digests("g1", "g2", "b0", "b1"))
    cluster.advance_time(62_000, beating=("a",))
    assert collect_needed_games(cluster) <= set(digests("b0", "b1"))

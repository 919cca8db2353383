"""Matches in games with chance: the games of a group share their dice, and each game alone has fair dice."""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from executors.workloads import evaluation
from executors.workloads.contract import StopSignal
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.match_dice import MatchDice
from tests.executors.workloads import programs

ROLL, STOP = 0, 1


def play(rules: str, seed: int, group: int, choose: Callable[[Any], int], moves: int = 10**6) -> list[tuple[int, int]]:
    """Play one game, and return its history as (player, action) pairs. The player of a chance event is negative."""
    game, dice = OpenSpielGame("game", rules), MatchDice(seed, np.array([group]))
    state: Any = dice.roll(game, game.start(1), np.arange(1))
    for _ in range(moves):
        if state.done[0]:
            break
        state = dice.roll(game, game.step(state, np.array([choose(state.states[0])])), np.arange(1))
    return [(entry.player, entry.action) for entry in state.states[0].full_history()]


def roll_pig_turns(seed: int, group: int, rolls_per_turn: int) -> list[list[int]]:
    """Return the rolls of the first 20 turns of players who stop after a number of rolls."""

    def choose(position: Any) -> int:
        deciders = [entry.player for entry in position.full_history() if entry.player >= 0]
        return STOP if deciders[-rolls_per_turn:] == [position.current_player()] * rolls_per_turn else ROLL

    history = play("pig(winscore=1000)", seed, group, choose, moves=20 * (rolls_per_turn + 1))
    rolls = [(history[ply - 1][0], action) for ply, (player, action) in enumerate(history) if player < 0]
    return [[roll for _, roll in turn] for _, turn in groupby(rolls, key=lambda roll: roll[0])][:20]


def test_further_rolls_in_pig_leave_the_later_turns_unchanged() -> None:
    cautious, bold = roll_pig_turns(1, 0, 1), roll_pig_turns(1, 0, 3)
    assert cautious == [turn[:1] for turn in bold] != bold


def test_other_groups_and_other_jobs_have_other_dice() -> None:
    assert len({str(roll_pig_turns(seed, group, 1)) for seed in range(2) for group in range(2)}) == 4


def test_the_rolls_of_a_game_are_uniform_and_independent() -> None:
    turns = [turn for group in range(15) for turn in roll_pig_turns(1, group, 2)]
    first_rolls = np.array([turn[0] for turn in turns])
    assert np.bincount(first_rolls) / len(turns) == pytest.approx([1 / 6] * 6, abs=0.07)
    assert np.mean(first_rolls[1:] == first_rolls[:-1]) == pytest.approx(1 / 6, abs=0.07)
    assert np.mean([turn[0] == turn[1] for turn in turns if len(turn) == 2]) == pytest.approx(1 / 6, abs=0.07)


def list_first_rolls(history: list[tuple[int, int]]) -> list[int]:
    """Return the chance outcome before each turn, in a game whose turns begin with a roll."""
    decisions = [(player, history[ply - 1][1]) for ply, (player, _) in enumerate(history) if player >= 0]
    return [next(turn)[1] for _, turn in groupby(decisions, key=lambda decision: decision[0])]


@pytest.mark.parametrize("rules", ["yacht", "backgammon"])
def test_diverged_games_start_each_turn_with_the_same_roll(rules: str) -> None:
    """In Yacht, the first action keeps all dice, and the second action rerolls one die."""
    histories = [
        play(rules, 1, 0, lambda position: position.legal_actions()[0], moves=40),
        play(rules, 1, 0, lambda position: position.legal_actions()[:2][-1], moves=40),
    ]
    assert histories[0] != histories[1]
    assert list_first_rolls(histories[0])[:12] == list_first_rolls(histories[1])[:12]


@pytest.mark.parametrize("rules", ["backgammon", "einstein_wurfelt_nicht", "pig(winscore=50)"])
def test_enough_chance_replaces_the_random_opening(rules: str) -> None:
    assert evaluation.opening_plies(OpenSpielGame("game", rules), 0) == 0


def test_a_game_with_little_chance_keeps_its_random_opening() -> None:
    game = OpenSpielGame("game", "pig(winscore=8)")
    plies = evaluation.opening_plies(game, 0)
    assert plies > 0
    assert len(np.unique(game.identity(evaluation.Openings(game, plies, np.random.default_rng(0)).deal(20)))) > 1  # type: ignore[arg-type]


def run_match(job_dir: Path, rules: str, *words: str) -> dict[str, Any]:
    arguments = ["--job-dir", str(job_dir), "--config", "game", "--openspiel", rules, "--a", "random", "--b", "random"]
    assert evaluation.main([*arguments, *words], StopSignal()) == 0
    return programs.result(job_dir)


@pytest.mark.parametrize(("rules", "games"), [("einstein_wurfelt_nicht", 12), ("pig(players=3,winscore=10)", 36)])
def test_an_audit_with_the_same_seed_repeats_the_match(tmp_path: Path, rules: str, games: int) -> None:
    result = run_match(tmp_path, rules, "--groups", "6")
    assert result["counts"] == {"games": games, "groups": 6}
    assert run_match(tmp_path, rules, "--groups", "6") == result


def test_identical_players_split_every_pair_and_each_batch_has_new_dice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executors.workloads.engines.sample", lambda weights, generator: weights.argmax(1))
    winners = []
    tally_winners = evaluation.score

    def record_winners(winner: Any, pattern: Any) -> evaluation.Outcome:
        winners.extend(winner[:, 0])
        return tally_winners(winner, pattern)

    monkeypatch.setattr(evaluation, "score", record_winners)
    result = run_match(tmp_path, "einstein_wurfelt_nicht", "--groups", "12", "--batch", "2", "--opening-plies", "0")
    assert result["histogram"] == [0, 0, 12, 0, 0]
    assert set(winners) == {0, 1}

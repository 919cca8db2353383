"""The programs of a project that sleeps instead of computing, and counts its training jobs in its state.

A model is its generation and a unique word. Each generation is a little stronger than the previous one.
"""

from __future__ import annotations

import os
import random
import sys
import time
from pathlib import Path

SECONDS_PER_GAME, SECONDS_PER_MATCH_GAME, SECONDS_PER_TRAINING = 0.2, 0.05, 20.0
ELO_PER_GENERATION = 60


def write_model(out: str, generation: int) -> None:
    Path(out, "model").write_text(f"{generation} {os.urandom(8).hex()}\n")


def read_generation(player: str) -> int:
    """The baseline is as strong as the first model."""
    return 0 if player == "random" else int(Path(player).read_text().split()[0])


def create_first_model(out: str) -> None:
    write_model(out, 0)


def play_games(out: str, games: str, model: str, seed: str) -> None:
    generation = read_generation(model)
    time.sleep(int(games) * SECONDS_PER_GAME)  # Automatic sizes need a duration that follows the number of games.
    Path(out, "games").write_text("".join(f"{generation} {seed} {number}\n" for number in range(int(games))))


def train_model(out: str, state: str, *game_files: str) -> None:
    assert all(Path(file).read_text() for file in game_files)
    counter = Path(state, "counter")
    training_count = int(counter.read_text().split()[1]) + 1 if counter.exists() else 1
    # Like a real trainer, this program changes its state before it has finished.
    counter.write_text(f"trainings {training_count} end\n")
    time.sleep(SECONDS_PER_TRAINING)  # A fault can interrupt the job while its state is ahead of its model.
    write_model(out, training_count)


def play_match(player_a: str, player_b: str, games: str, seed: str) -> None:
    elo = ELO_PER_GENERATION * (read_generation(player_a) - read_generation(player_b))
    win_probability = 1 / (1 + 10 ** (-elo / 400))
    generator = random.Random(seed)
    win_count = sum(generator.random() < win_probability for _ in range(int(games)))
    time.sleep(int(games) * SECONDS_PER_MATCH_GAME)  # The match occupies a slot without using the nodes' CPU time.
    print(f"{win_count} won, {int(games) - win_count} lost, 0 drawn")


if __name__ == "__main__":
    stages = {"initial": create_first_model, "selfplay": play_games, "training": train_model, "match": play_match}
    stages[sys.argv[1]](*sys.argv[2:])

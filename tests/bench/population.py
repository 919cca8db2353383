"""Runs population-based training with four members in one process, to find the learning rate for Connect Four.

    python -m tests.bench.population --rates 0.0004..0.04,log [--minutes 10] [--seed 1] [--out DIR]

The population follows the cluster's rules. Members take turns to play and train, and each trains on the games of all
members. Training dominates the run time, so the members share the new games. Minutes are total CPU time on one core,
including matches. The saved models come from the strongest member of the latest round.
"""

from __future__ import annotations

import argparse
import copy
import time
from collections.abc import Mapping
from itertools import combinations
from pathlib import Path
from random import Random
from statistics import fmean

from executors.workloads.shards import Positions
from ringrift_cluster.controllers.experiments.population_rules import (
    choose_member_replacement,
    count_round_games_per_member,
    draw_initial_setting_values,
    mutate_setting_value,
    parse_setting_range,
)
from statemachine.commands.populations import ROUNDS
from tests.bench import matches, strength
from tests.bench.learning import SAVE_EVERY, Learner

SIZE = 4
RATE = "learning_rate"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", required=True)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--out", type=Path, default=Path("models"))
    chosen = parser.parse_args()
    rates, rng = parse_setting_range(RATE, chosen.rates), Random(chosen.seed)
    members = {
        str(n): Learner(strength.CONFIG, 1_000 * (1 + chosen.seed) + n, {RATE: value})
        for n, value in enumerate(draw_initial_setting_values(rates, SIZE, rng))
    }
    chosen.out.mkdir(parents=True, exist_ok=True)
    played: list[Positions] = []
    strongest, rounds, saved, end = "0", 0, 0.0, 60 * chosen.minutes
    count = members[strongest].sizes.games_between
    while (used := time.process_time()) < end:
        turn = members[str(len(played) % SIZE)]
        played.append(turn.play())
        turn.learn(played, (len(played) - 1) * count)
        if (due := int(ROUNDS * time.process_time() / end)) > rounds:
            rounds = due
            ratings = _round(members, 1_000 * chosen.seed + rounds)
            strongest = max(ratings, key=lambda name: ratings[name][0])
            found = choose_member_replacement(ratings)
            if found is not None:
                member = members[found.weakest]
                member.network = copy.deepcopy(members[strongest].network)
                member.params = {RATE: mutate_setting_value(rates, members[strongest].params[RATE], rng)}
            print(
                f"{time.process_time():>5.0f} s, {len(played) * count:>6} games:",
                *(f"{name} {ratings[name][0]:+.0f} ({members[name].params[RATE]})" for name in members),
                f"   {found.weakest} goes on from {found.strongest}" if found is not None else "",
                flush=True,
            )
        if (used := time.process_time()) >= min(saved + SAVE_EVERY, end):
            saved = used
            members[strongest].save(chosen.out / f"{used:06.0f}.pt")


def _round(members: Mapping[str, Learner], seed: int) -> dict[str, tuple[float, float]]:
    """Play the members against each other and return each member's rating and its error."""
    groups = count_round_games_per_member(SIZE) // (SIZE - 1) // 2
    nets = {name: member.playing() for name, member in members.items()}
    met = [matches.play((a, b), (nets[a], nets[b]), groups, seed) for a, b in combinations(members, 2)]
    ratings = {row.participant: (row.elo, row.stderr) for row in matches.rated(met)}
    mean = fmean(elo for elo, _ in ratings.values())
    return {name: (elo - mean, stderr) for name, (elo, stderr) in ratings.items()}


if __name__ == "__main__":
    main()

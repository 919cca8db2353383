"""Simulates experiments from the start of a branch to its verdict. The real controllers make all decisions.

python -m tests.simulation.scheduling.experiments --gain 50 --spread 10 --seeds 100
"""

from __future__ import annotations

import argparse
import random
from collections import Counter

from ringrift_cluster.controllers.experiments.branch_snapshots import (
    group_branches_by_experiment,
    snapshot_config_and_branches,
)
from ringrift_cluster.controllers.experiments.branch_verdicts import ExperimentOutcome, decide_experiment
from statemachine.accounting import spending
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from tests.simulation.scheduling.healthy_fleet import FIRST_MODEL_ELO
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation

PARENT, BRANCH = "game", "game.other"
COSTS = ProgramCosts(start_s=2, selfplay_game_s=0.4, match_game_s=0.1, step_s=0.1)
CONFIG = GameConfig(
    Stage("initial"),
    Selfplay(Stage("selfplay"), games_per_job=100, ahead_games=600),
    Training(Stage("training", {"batch_size": "480"}), 200, 400, steps_per_thousand_games=500),
    Gate(Stage("evaluation"), groups_per_job=50, promote="always"),
)


class Experiment(ThroughputSimulation):
    """A parent on a plateau, and a branch whose models are `gain` Elo stronger.

    The models of each run also deviate from that by one normal draw with the standard deviation `spread`.
    """

    def __init__(
        self, gain: float = 0, spread: float = 0, *, seed: int = 1, config: GameConfig = CONFIG, step_s: int = 10
    ) -> None:
        super().__init__(COSTS, seed=seed, step_s=step_s)
        luck = random.Random(f"runs-{seed}")
        self._gains = {PARENT: luck.gauss(0, spread), BRANCH: gain + luck.gauss(0, spread)}
        self.set_config(PARENT, config)

    def _get_elo(self, digest: str) -> float:
        if digest not in self._elo_by_model:
            self._elo_by_model[digest] = FIRST_MODEL_ELO + self._gains[self.state.models[digest].config]
        return self._elo_by_model[digest]

    def start_branch(self, changes: dict[str, str] | None = None, budget_s: int = 0) -> None:
        self.apply(StartBranches((BranchSpec(BRANCH, PARENT, "other", changes or {}, machine_ms=1_000 * budget_s),)))

    def measure_machine_ms(self) -> tuple[int, int]:
        """Return the machine time of the parent and of the branch since the branch started."""
        spent = spending.compute_spending_by_config(self.state, [PARENT, BRANCH])
        start_ms = self.state.branches[BRANCH].start.machine_ms
        return spent[PARENT].machine_ms - start_ms, spent[BRANCH].machine_ms - start_ms

    def read_outcome(self) -> ExperimentOutcome:
        family = snapshot_config_and_branches(self.state, PARENT)
        return decide_experiment(family, group_branches_by_experiment(family.branches)[BRANCH], [])


def run_experiment(gain: float, spread: float = 0, seed: int = 1) -> Experiment:
    """Run an experiment until its branch has used its budget and has a verdict."""
    experiment = Experiment(gain, spread, seed=seed)
    experiment.add_nodes(1, slots=4)
    experiment.run_until(lambda: PARENT in experiment.state.index.champions)
    experiment.start_branch(budget_s=300)
    experiment.run_until(lambda: experiment.state.branches[BRANCH].finished_at_ms)
    experiment.run_until(lambda: experiment.read_outcome().verdict)
    return experiment


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gain", type=float, default=50)
    parser.add_argument("--spread", type=float, default=0)
    parser.add_argument("--seeds", type=int, default=100)
    options = parser.parse_args()
    experiments = (run_experiment(options.gain, options.spread, seed) for seed in range(options.seeds))
    print(Counter(experiment.read_outcome().verdict for experiment in experiments).most_common())


if __name__ == "__main__":
    main()

"""A simulated cluster with a config whose promotions stall, so that its network grows."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.controllers.experiments.growth import find_running_attempt
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.branches import Branch
from statemachine.settings.game_configs import GameConfig, Gate, Network, Selfplay, Stage, Training
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting

KEY, ATTEMPT = "tiny", "tiny.grow1"
#: Scores of a first player, in quarters of the points.
WINS, DRAWS, LOSES = 4, 2, 0
#: A budget that the attempts of a test do not reach by accident.
NETWORK = Network(max_channels=32, max_blocks=3, stall_candidates=2, attempt_percent=1000)


def build_growing_config(network: Network | None = NETWORK) -> GameConfig:
    return GameConfig(
        initial=Stage("initial", {"channels": "4", "blocks": "0"}, priority=100),
        selfplay=Selfplay(Stage("selfplay", {"simulations": "16"}), games_per_job=500, ahead_games=2_000),
        training=Training(
            Stage("training", priority=100),
            games_between=500,
            window_games=2_000,
            steps_per_thousand_games=100,
            params_by_games={0: {"learning_rate": "4e-3"}, 1: {"learning_rate": "0.001"}},
        ),
        gate=Gate(
            Stage("evaluation", priority=85),
            floor_games=40,
            groups_per_job=20,
            baselines=(),
            watch_games=40,
            rating_games=0,
        ),
        network=network,
    )


class GrowingFleet(Fleet):
    """The candidates of the config score `gating_score`, and a larger network scores `equal_time_score`."""

    def __init__(
        self, network: Network | None = NETWORK, *, slots: int = 2, peers: int = 1, level: int = SUPPORTED_FEATURE_LEVEL
    ) -> None:
        super().__init__(peers=peers, slots=slots, score=self._score_match, level=level, profile=None)
        self.gating_score, self.equal_time_score = LOSES, WINS
        self.config = build_growing_config(network)
        templates = builtin_job_templates(nice=0).items()
        self.apply(*(change_setting(f"template/{name}", template) for name, template in templates))
        self.change_config()

    def _score_match(self, work: str) -> int:
        if "equal-time" in work:
            return self.equal_time_score
        return self.gating_score if work.startswith("gauntlet-") else WINS

    def change_config(self, **fields: object) -> None:
        self.config = replace(self.config, **fields)
        self.apply(change_setting(f"config/{KEY}", self.config))

    def run_until(self, is_done: Callable[[], object], max_rounds: int = 200) -> None:
        for _ in range(max_rounds):
            if is_done():
                return
            self.run_round()
        raise AssertionError(f"the condition is still false after {max_rounds} rounds")

    def run_rounds(self, count: int) -> None:
        for _ in range(count):
            self.run_round()

    def run_until_attempt(self) -> Branch:
        self.run_until(lambda: find_running_attempt(self.state, KEY))
        attempt = find_running_attempt(self.state, KEY)
        assert attempt is not None
        return attempt

    def run_until_attempt_ends(self) -> Branch:
        name = self.run_until_attempt().branch
        self.run_until(lambda: self.state.branches[name].finished_at_ms)
        return self.state.branches[name]

    def run_until_test(self, attempt: str = ATTEMPT) -> str:
        """Run until the attempt has an equal-time test, and return the name of that test."""
        self.run_until(lambda: self.state.index.open_tests.get(attempt))
        return next(iter(self.state.index.open_tests[attempt]))

    @property
    def champion(self) -> str:
        return self.state.index.champions[KEY]

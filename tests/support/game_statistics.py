"""A cluster whose self-play jobs report statistics of their games."""

from __future__ import annotations

from statemachine.commands.matches import RecordMatch
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.game_statistics import GameSpan
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
    complete_job,
    participant,
    start_job,
)
from tests.support.training_lines import BRANCH, LineCluster

COUNTS = {"games": 100, "moves": 900, "draws": 10, "wins_seat_1": 60, "wins_seat_2": 30}


class SelfplayCluster(LineCluster):
    def __init__(self, level: int = SUPPORTED_FEATURE_LEVEL) -> None:
        super().__init__(keeps_state=False, level=level)

    def start_selfplay(self, config: str = CONFIG) -> str:
        item = add_work(f"selfplay-{config}-{self.state.cluster.seq}", "selfplay", config)
        work = self.queue_for_pipeline(item, Purpose.SELFPLAY)
        self.apply_steps(assign_work(work, "a"), start_job(work))
        return work

    def play(self, counts: dict[str, int], config: str = CONFIG, *, stopped: bool = False) -> None:
        self.apply_steps(complete_job(self.start_selfplay(config), counts=counts, stopped=stopped))

    @property
    def spans(self) -> tuple[GameSpan, ...]:
        row = self.state.game_statistics.get(CONFIG)
        return row.spans if row else ()


def build_run_with_branch() -> SelfplayCluster:
    """Promote `g1` after 100 games and `g2` after 400. A branch of `g1` promotes `b2` after 50 games of its own."""
    cluster = SelfplayCluster()
    cluster.play(COUNTS)
    cluster.train("g1")
    cluster.promote("g1")
    cluster.start_branch()
    cluster.play({"games": 50, "moves": 350}, BRANCH)
    cluster.train("b2", config=BRANCH)
    cluster.promote("b2", BRANCH)
    cluster.play({"games": 300, "moves": 1_500, "draws": 60, "cut_off_games": 60, "wins_seat_1": 180, "wins_seat_2": 0})
    cluster.train("g2")
    cluster.promote("g2")
    for player, opponent in [("g0", ""), ("g1", "g0"), ("g2", "g1"), ("b2", "g1")]:
        result = build_pair_result(participant(player), participant(opponent) if opponent else "random", 70, 30)
        cluster.apply_steps(RecordMatch(f"rating-{player}", CONFIG, result))
    return cluster

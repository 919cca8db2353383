"""Asserts that the bad node decides no baseline check, strength trend or round of a population.

These verdicts come from ordinary matches, not from a two-player test. As in `verdicts`, they may rest on the bad node's
games only if no healthy node could play.
"""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.models import RefuseModel
from statemachine.commands.plans import StartPlan
from statemachine.commands.populations import EndRound
from statemachine.commands.trends import RecordTrend, Trend, TrendVerdict
from statemachine.types import Format
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import BAD_NODE
from tests.simulation.cluster.oracle.honest_nodes import HonestNodes
from tests.simulation.cluster.programs import Programs
from tests.simulation.cluster.world import World

#: Honest games practically never show a model that is this much weaker as clearly stronger.
REVERSED_ELO = 200


class RankingOracle:
    def __init__(self, world: World, programs: Programs, honest_nodes: HonestNodes) -> None:
        self._world = world
        self._programs = programs
        self._honest_nodes = honest_nodes
        #: The champion with which each branch entered its latest round.
        self._round_champions: dict[str, str] = {}
        world.cluster.decision_observers.append(self._observe_decision)

    def _observe_decision(self, _controller: str, commands: list[Command]) -> None:
        state = self._world.state
        for command in commands:
            match command:
                case RefuseModel(model=model, reason=reason) if self._list_nodes_with_games(model) == {BAD_NODE}:
                    if " scored " in reason:  # `verdicts` checks the refusals for failures and crashes.
                        self._report(f"{model[:12]} was refused, because {reason}")
                case RecordTrend(config=key, trend=trend) if previous := state.training_lines[key].trend:
                    self._check_trend(key, previous, trend)
                case StartPlan(config=key, format=Format.ROUND_ROBIN):
                    members = (name for name, branch in state.branches.items() if branch.spec.parent == key)
                    self._round_champions |= {name: state.index.champions.get(name, "") for name in members}
                case EndRound(round=result) if result.weakest and result.elo:
                    self._check_replacement(result.weakest, result.strongest)

    def _report(self, description: str) -> None:
        if node := self._honest_nodes.find_available_node():
            self._world.findings.report(Rule.VERDICTS, f"{description}, by the bad node's games and beside {node}")

    def _list_nodes_with_games(self, *models: str) -> set[str]:
        """Return the nodes that have played a valid match in which all these models took part."""
        matches = (match for match in self._world.state.matches.values() if not match.voided)
        return {match.peer for match in matches if all(model in match.result.a + match.result.b for model in models)}

    def _is_reversed(self, winner: str, loser: str, opponent: str) -> bool:
        """Return whether the bad node has played for a winner that is really much weaker than the loser."""
        is_weaker = self._programs.compute_elo_difference(winner, loser) <= -REVERSED_ELO
        return is_weaker and BAD_NODE in self._list_nodes_with_games(winner, opponent)

    def _check_trend(self, key: str, previous: Trend, trend: Trend) -> None:
        state, weights = self._world.state, self._programs.weights
        if trend.conditions != previous.conditions or trend.points == previous.points:
            return
        if self._is_reversed(trend.best, previous.best, previous.reference):
            self._report(f"the trend of {key} prefers a much weaker model to its best model")
        if trend.finding.verdict is not TrendVerdict.DECLINING or previous.finding.verdict is TrendVerdict.DECLINING:
            return
        models = [state.models[digest] for _, digest in state.index.models[key]]
        elos = {model.digest: weights[model.digest].elo for model in models if model.generation <= trend.generation}
        newest = next((model.digest for model in models if model.generation == trend.generation), "")
        is_strongest = newest and elos[newest] >= max(weights[previous.reference].elo, *elos.values())
        if is_strongest and BAD_NODE in self._list_nodes_with_games(newest, previous.reference):
            self._report(f"the trend of {key} declines although its newest model is the strongest")

    def _check_replacement(self, replaced: str, source: str) -> None:
        if self._world.state.branches[replaced].status == "failed":
            return  # Its games play no part.
        loser, winner = (self._round_champions.get(member, "") for member in (replaced, source))
        if loser and winner and self._is_reversed(winner, loser, loser):
            self._report(f"{replaced} was replaced by a copy of the much weaker {source}")

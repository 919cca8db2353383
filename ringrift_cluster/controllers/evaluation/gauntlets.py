"""Builds the commands that start a gating match (gauntlet), and that end one without a verdict."""

from __future__ import annotations

from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.settings.game_configs import Gate
from statemachine.types import Evidence


def build_gating_match_command(
    gate: Gate, name: str, config: str, candidate: str, opponent: str, games: int
) -> StartGauntlet:
    """Build a command that starts a gating match of at most `games` games, using the SPRT bounds of `gate`."""
    return StartGauntlet(
        gauntlet=name,
        config=config,
        candidate=candidate,
        opponent=opponent,
        elo0=gate.elo0,
        elo1=gate.elo1,
        alpha_milli=gate.alpha_milli,
        beta_milli=gate.beta_milli,
        floor_games=min(gate.floor_games, games),
        cap_games=games,
        baseline_games=0,
    )


def conclude_without_verdict(test: Gauntlet, status: GauntletStatus, note: str) -> ConcludeGauntlet:
    """Build a command that ends a gating match without a decision on its candidate model."""
    return ConcludeGauntlet(test.spec.gauntlet, str(status), Evidence(kind="gauntlet", note=note))

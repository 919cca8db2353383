"""Reports the configs whose OpenSpiel game is known to be played wrongly. `configs create` refuses such games."""

from __future__ import annotations

from collections.abc import Iterator

from executors.game_rules.openspiel_defects import find_defect
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def list_game_defects(config: GameConfig) -> list[str]:
    """Return a sentence for each defective game that a stage of the config plays."""
    games = dict.fromkeys(stage.params.get("openspiel", "") for stage in config.stages.values())
    return [f"{rules} is not played correctly: {defect}" for rules in games if (defect := find_defect(rules))]


DEFECTIVE_GAME = AlertKind("defective_game", "A config trains an OpenSpiel game that is known to be played wrongly.")


def find_defective_games(state: State) -> Iterator[AlertCondition]:
    """Report the configs that are training a defective game. A branch is covered by its parent."""
    for key, config in sorted(state.configs().items()):
        if config.enabled and key not in state.branches and (defects := list_game_defects(config)):
            remedy = f"run `ringrift-node pause {key}`, and create another config"
            yield AlertCondition(
                DEFECTIVE_GAME.name, f"OpenSpiel plays the game of {key} wrongly", remedy, defects[0], subject=key
            )

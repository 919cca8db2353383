"""Commands for tests of a candidate against its champion."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from ringrift_cluster.cli.core.command import Group, Option
from ringrift_cluster.cli.core.context import CliCall, Config, Limit, OfConfig
from ringrift_cluster.cli.render.output import start_lines
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletRun, Statistic, Thoroughness
from statemachine.schema.gauntlets import Gauntlet
from statemachine.tallies import games_of, score_of

app = Group(help="Tests of a candidate against its champion.")


@app.command("run")
def run_gauntlet(
    call: CliCall,
    config: Config,
    mode: Annotated[
        Thoroughness,
        Option(help="20, 50 or 100 games: enough to find a difference of 240, 150 or 85 Elo."),
    ] = Thoroughness.STANDARD,
    model: Annotated[str | None, Option(help="The candidate, such as g12; else the newest one.", names="model")] = None,
    opponent: Annotated[
        str | None, Option(help="The opponent, such as g5 or random; else the champion.", names="model")
    ] = None,
    games: Annotated[int | None, Option(help="At most so many games, whatever the mode.", min=2, max=10**6)] = None,
    gauntlet_id: Annotated[str | None, Option("--id", help="The id. The same id again starts nothing.")] = None,
) -> None:
    """Test a model against the champion, or another opponent.

    The result promotes or rejects the model only against the champion and with at least `gate.floor_games` games.
    """
    wanted = GauntletRun(
        config=config, mode=mode, model=model, opponent=opponent, cap_games=games, gauntlet_id=gauntlet_id
    )
    done = call.client.gauntlet_run(wanted)
    name, status = done.result["gauntlet"], done.result["status"]
    call.emit(done, lambda _: start_lines(name, status, "", f"gauntlet results --config {config}"))


@app.command("results")
def results(
    call: CliCall,
    config: OfConfig = "",
    status: Annotated[str, Option(help="running, accepted, rejected, inconclusive, superseded or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List gauntlets, newest first."""
    found = call.client.gauntlet_results(GauntletFilter(config=config, status=status, limit=limit))
    columns = (
        "gauntlet=spec.gauntlet config=spec.config status when:ago candidate=spec.candidate opponent=spec.opponent "
        "games won-drawn-lost elo 95_% note"
    )
    call.emit_list(found, columns, _cells(found.readings), config=config)


def _cells(readings: Mapping[str, Statistic]) -> Cells:
    def reading(row: Gauntlet) -> Statistic | None:
        """How much stronger the candidate was, and the interval in which the truth is."""
        return readings.get(row.spec.gauntlet) if row.tally else None

    return {
        "when": lambda row: row.finished_at_ms or row.started_at_ms,
        "games": lambda row: games_of(row.tally),
        "won-drawn-lost": lambda row: "-".join(map(str, score_of(row.tally))),
        "elo": lambda row: f"{found.elo:+.0f}" if (found := reading(row)) else "",
        "95_%": lambda row: f"{found.elo_low:+.0f} to {found.elo_high:+.0f}" if (found := reading(row)) else "",
        "note": lambda row: row.evidence.note if row.evidence else "",
    }

"""Formats the rows of the training overview."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.intervals import format_margin_of_error
from ringrift_cluster.cli.render.styles import Style, style_text
from ringrift_cluster.cli.render.table import Cells, Table
from ringrift_cluster.protocol.overview import ConfigOverview, ConfigState

COLUMNS = "config champion elo +95%_CI 24_h games:, +generations +promotions +digest=champion_digest now +detail"
STATE_STYLES = {ConfigState.FAILING: Style.BAD, ConfigState.PAUSED: Style.WARNING, ConfigState.IDLE: Style.DIM}


def build_overview_table(rows: Iterable[ConfigOverview]) -> Table:
    cells: Cells = {
        "config": lambda row: f"{row.config} (branch)" if row.parent else row.config,
        "champion": lambda row: row.champion or "-",
        "elo": _format_rating,
        "95%_CI": lambda row: format_margin_of_error(row.stderr),
        "24_h": lambda row: Quantity("-" if row.day_change is None else f"{row.day_change:+z,.0f}"),
        "now": lambda row: style_text(row.activity, STATE_STYLES.get(row.state, Style.PLAIN)),
    }
    return Table.from_objects(rows, COLUMNS, cells)


def _format_rating(row: ConfigOverview) -> Quantity:
    """Format a rating. `~` marks a rating that no games connect to a baseline, and `?` one that is being computed."""
    if row.elo is None:
        return Quantity("?" if row.is_rating_pending else "-")
    rating = f"{'' if row.is_anchored else '~'}{row.elo:z,.0f}"
    return Quantity(f"{rating} (est.)" if row.is_rating_pending else rating)

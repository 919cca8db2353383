"""Formats the uncertainty of estimates. The API reports one standard error; every output shows a 95 % interval."""

from __future__ import annotations

from ringrift_cluster.cli.render.format import Quantity

#: The half-width of a 95 % confidence interval, in standard errors.
Z_95 = 1.96


def format_margin_of_error(stderr: float | None, places: int = 0) -> Quantity:
    """Format the half-width of the 95 % confidence interval, for a column headed `95% CI`."""
    return Quantity("" if stderr is None else f"+/-{Z_95 * stderr:.{places}f}")

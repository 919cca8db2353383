"""API types for the time series of metrics."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.champions import ChampionPeriodView
from statemachine.query_results import Alarm

WEEK_S = 7 * 86_400
#: The series that are returned by default.
DEFAULT_SERIES = ("games_per_hour", "gpus_busy", "jobs", "pending", "peers_alive")


class HistoryQuery(
    Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, rename={"begin": "from", "end": "to"}
):
    series: Annotated[
        str,
        Meta(
            min_length=1, max_length=2048, description="Comma-separated series names. `elo/*` selects all Elo series."
        ),
    ] = ",".join(DEFAULT_SERIES)
    begin: Annotated[
        int, Meta(ge=-WEEK_S, le=2**40, description="Start time in Unix seconds. Negative values are relative to now.")
    ] = -86_400
    end: Annotated[int, Meta(ge=-WEEK_S, le=2**40, description="End time, in the same form as `from`. 0 is now.")] = 0
    step: Annotated[
        int,
        Meta(
            ge=0,
            le=WEEK_S,
            description="Seconds averaged into each value. 0 selects a step that yields at most 200 values.",
        ),
    ] = 0


class SeriesSummary(Struct, frozen=True):
    """The newest, lowest and highest sample of a metric in a period. They do not depend on `step`."""

    last: float
    min: float
    max: float


class History(Struct, frozen=True, rename={"begin": "from"}):
    """Time series of metrics. Value N is the mean over `step` seconds, starting N steps after `from`.

    A null value means that no sample was recorded.
    """

    #: The start of the first interval, as a Unix time in seconds.
    begin: int
    #: The length of each interval, in seconds.
    step: int
    #: The values of each metric, by name.
    series: dict[str, list[float | None]]
    #: Alerts predicted from the trend of the last hours. Voters also list them in the `alarms` of `/status`.
    warnings: tuple[Alarm, ...] = ()
    #: The total number of games in the period, by rate series. Omitted if the start or the end has no sample.
    counts: dict[str, int] = {}
    #: The summary of each series that has samples in the period.
    summaries: dict[str, SeriesSummary] = {}
    #: The periods as champion that a rollback started in the period, for the configs of the `elo/` series.
    rollbacks: list[ChampionPeriodView] = []
    #: The time of the response, on the cluster clock that `rollbacks` use.
    clock_ms: int = 0
    #: The same time in Unix milliseconds.
    wall_ms: int = 0

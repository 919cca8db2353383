"""Lists the tables. This is not part of `__init__.py`, so that a client imports only the row types that it reads."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any

from msgspec import Struct

from statemachine.feature_levels import (
    CHAMPION_PERIODS,
    CONFIG_CONTROLS,
    DEVIATING_GAMES,
    EXPERIMENT_BRANCHES,
    GAME_STATISTICS,
    INDEPENDENT_STAGES,
    JOB_TIME_SUMS,
    MATCH_PLANS,
    MODEL_LINEAGE,
    OLD_CLUSTER_UPGRADES,
    OPTION_SEARCHES,
    PARAMETER_SEARCHES,
    POPULATION_TRAINING,
    PRICE_HISTORY,
    RESOURCE_DELETION,
    SPEED_MEASUREMENT,
    TEST_CONDITIONS,
    TRAINING_LINES,
    USAGE_ACCOUNTING,
)
from statemachine.schema.artifacts import Artifact
from statemachine.schema.branches import Branch
from statemachine.schema.champions import ChampionPeriod, champion_period_key
from statemachine.schema.cluster import (
    CLUSTER_KEY,
    VOTERS_KEY,
    Cluster,
    Event,
    OldClusterUpgrade,
    Request,
    Setting,
    Voters,
)
from statemachine.schema.conditions import PinnedTemplate
from statemachine.schema.configs import ConfigControl, ConfigSizes
from statemachine.schema.deletions import Tombstone
from statemachine.schema.figures import ProgressGapHistory, Speed, Totals, Usage, speed_key, usage_key
from statemachine.schema.game_statistics import GameStatistics
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Match, PairStanding, pair_key
from statemachine.schema.models import Derivation, Model
from statemachine.schema.peers import Peer
from statemachine.schema.plans import Plan
from statemachine.schema.populations import Population
from statemachine.schema.prices import PriceHistory
from statemachine.schema.searches import OptionSearch, Search
from statemachine.schema.selfplay_nodes import SelfplaySamples, SelfplayVerdict, selfplay_node_key
from statemachine.schema.timings import PipelineTimings
from statemachine.schema.tokens import Token
from statemachine.schema.training_lines import TrainingLines
from statemachine.schema.work import Work

#: A row of any table.
Row = Struct

#: Table name to row type, in the order of the snapshot's sections. Append only.
TABLES: dict[str, type[Struct]] = {
    "cluster": Cluster,
    "peers": Peer,
    "work": Work,
    "jobs": Job,
    "artifacts": Artifact,
    "models": Model,
    "matches": Match,
    "standings": PairStanding,
    "gauntlets": Gauntlet,
    "totals": Totals,
    "settings": Setting,
    "requests": Request,
    "events": Event,
    "tokens": Token,
    "voters": Voters,
    "paces": ProgressGapHistory,
    "plans": Plan,
    "searches": Search,
    "speeds": Speed,
    "usage": Usage,
    "derivations": Derivation,
    "branches": Branch,
    "populations": Population,
    "prices": PriceHistory,
    "pinned_templates": PinnedTemplate,
    "champion_periods": ChampionPeriod,
    "option_searches": OptionSearch,
    "config_controls": ConfigControl,
    "tombstones": Tombstone,
    "training_lines": TrainingLines,
    "timings": PipelineTimings,
    "sizes": ConfigSizes,
    "game_statistics": GameStatistics,
    "job_times": JobTime,
    "upgrades": OldClusterUpgrade,
    "selfplay_samples": SelfplaySamples,
    "selfplay_verdicts": SelfplayVerdict,
}

#: The feature level of each table that was added after level 1.
TABLE_LEVELS: dict[str, int] = {
    "plans": MATCH_PLANS,
    "searches": PARAMETER_SEARCHES,
    "speeds": SPEED_MEASUREMENT,
    "usage": USAGE_ACCOUNTING,
    "derivations": MODEL_LINEAGE,
    "branches": EXPERIMENT_BRANCHES,
    "populations": POPULATION_TRAINING,
    "prices": PRICE_HISTORY,
    "pinned_templates": TEST_CONDITIONS,
    "champion_periods": CHAMPION_PERIODS,
    "option_searches": OPTION_SEARCHES,
    "config_controls": CONFIG_CONTROLS,
    "tombstones": RESOURCE_DELETION,
    "training_lines": TRAINING_LINES,
    "timings": INDEPENDENT_STAGES,
    "sizes": INDEPENDENT_STAGES,
    "game_statistics": GAME_STATISTICS,
    "job_times": JOB_TIME_SUMS,
    "upgrades": OLD_CLUSTER_UPGRADES,
    "selfplay_samples": DEVIATING_GAMES,
    "selfplay_verdicts": DEVIATING_GAMES,
}

#: Table name to the function that computes a row's key. Keys are derived from rows, so they are not stored twice.
KEYS: dict[str, Callable[[Any], str]] = {
    "cluster": lambda row: CLUSTER_KEY,
    "peers": attrgetter("peer"),
    "work": attrgetter("spec.work"),
    "jobs": attrgetter("job"),
    "artifacts": attrgetter("digest"),
    "models": attrgetter("digest"),
    "matches": attrgetter("match"),
    "standings": lambda row: pair_key(row.config, row.a, row.b),
    "gauntlets": attrgetter("spec.gauntlet"),
    "totals": attrgetter("config"),
    "settings": attrgetter("name"),
    "requests": attrgetter("request"),
    "events": lambda row: str(row.seq),
    "tokens": attrgetter("name"),
    "voters": lambda row: VOTERS_KEY,
    "paces": attrgetter("key"),
    "plans": attrgetter("spec.plan"),
    "searches": attrgetter("spec.search"),
    "speeds": lambda row: speed_key(row.work_type, row.config, row.device, row.sharers),
    "usage": lambda row: usage_key(row.work_type, row.config, row.on_gpu),
    "derivations": attrgetter("digest"),
    "branches": attrgetter("spec.branch"),
    "populations": attrgetter("spec.population"),
    "prices": attrgetter("machine"),
    "champion_periods": lambda row: champion_period_key(row.config, row.number),
    "pinned_templates": attrgetter("name"),
    "option_searches": attrgetter("search"),
    "config_controls": attrgetter("config"),
    "tombstones": attrgetter("resource"),
    "training_lines": attrgetter("config"),
    "timings": attrgetter("config"),
    "sizes": attrgetter("config"),
    "game_statistics": attrgetter("config"),
    "job_times": attrgetter("key"),
    "upgrades": lambda row: str(row.from_level),
    "selfplay_samples": lambda row: selfplay_node_key(row.config, row.node),
    "selfplay_verdicts": lambda row: selfplay_node_key(row.config, row.node),
}

"""The replicated state: tables of frozen rows, decoded settings, and the indexes.

Commands change the state through `statemachine.txn`. All other code only reads it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import cast

from msgspec import Struct
from msgspec.structs import replace

from statemachine import settings as st
from statemachine.clock import ClusterClock
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.feature_levels import (
    KEPT_RESULTS,
    KEPT_TEST_GAMES,
    MINIMUM_FEATURE_LEVEL,
    REAL_TIME_COSTS,
    STRICT_DEPENDENCIES,
)
from statemachine.indexes import Indexes, deadlines
from statemachine.schema.artifacts import Artifact
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.champions import ChampionPeriod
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
from statemachine.schema.figures import ProgressGapHistory, Speed, Totals, Usage
from statemachine.schema.game_statistics import GameStatistics
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Match, PairStanding
from statemachine.schema.models import Derivation, Model
from statemachine.schema.peers import Peer
from statemachine.schema.plans import Plan
from statemachine.schema.populations import Population
from statemachine.schema.prices import PriceHistory
from statemachine.schema.searches import OptionSearch, Search
from statemachine.schema.selfplay_nodes import SelfplaySamples, SelfplayVerdict
from statemachine.schema.tables import KEYS, TABLES, Row
from statemachine.schema.timings import PipelineTimings
from statemachine.schema.tokens import Token
from statemachine.schema.training_lines import TrainingLines
from statemachine.schema.work import COMMAND_TEMPLATE_PREFIX, OPEN_WORK, SWEEP_TEMPLATE_PREFIX, Work, WorkStatus
from statemachine.secret_values import SecretStore
from statemachine.settings import branches as branch_settings
from statemachine.settings import codec as settings_codec
from statemachine.settings.automatic_sizes import apply_sizes
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.search_depth import apply_depth
from statemachine.settings.templates import Template
from statemachine.table_copies import SnapshotTableCopies
from statemachine.types import Needs

#: The default resource requirements, if neither the item nor its template specifies any.
ONE_SLOT = Needs()
#: The key of `State.changed_at_index` that holds the index of the last applied entry.
EVERY_ENTRY = "*"


def _build_command_template(project: str, python: str) -> Template:
    """Return the environment of a user's command. The agent appends a line to `argv`, or replaces it for `run`."""
    return Template(
        argv=("bash", "-o", "pipefail", "-c"),
        env={"RINGRIFT_PYTHON": "{python}", "RINGRIFT_OUT": "{out}"},
        cwd="{tree}" if project else "{out}",
        defaults={"python": python} if python else {},
        project=project,
    )


class State:
    """All rows of one replica, with the indexes and settings that are derived from them."""

    def __init__(self) -> None:
        self.tables: dict[str, dict[str, Row]] = {name: {} for name in TABLES}
        self.cluster = Cluster()
        self.tables["cluster"][CLUSTER_KEY] = self.cluster
        self.peers = cast(dict[str, Peer], self.tables["peers"])
        self.work = cast(dict[str, Work], self.tables["work"])
        self.jobs = cast(dict[str, Job], self.tables["jobs"])
        self.artifacts = cast(dict[str, Artifact], self.tables["artifacts"])
        self.models = cast(dict[str, Model], self.tables["models"])
        self.matches = cast(dict[str, Match], self.tables["matches"])
        self.standings = cast(dict[str, PairStanding], self.tables["standings"])
        self.gauntlets = cast(dict[str, Gauntlet], self.tables["gauntlets"])
        self.totals = cast(dict[str, Totals], self.tables["totals"])
        self.settings = cast(dict[str, Setting], self.tables["settings"])
        self.requests = cast(dict[str, Request], self.tables["requests"])
        self.events = cast(dict[str, Event], self.tables["events"])
        self.tokens = cast(dict[str, Token], self.tables["tokens"])
        self.paces = cast(dict[str, ProgressGapHistory], self.tables["paces"])
        self.plans = cast(dict[str, Plan], self.tables["plans"])
        self.searches = cast(dict[str, Search], self.tables["searches"])
        self.option_searches = cast(dict[str, OptionSearch], self.tables["option_searches"])
        self.speeds = cast(dict[str, Speed], self.tables["speeds"])
        self.usage = cast(dict[str, Usage], self.tables["usage"])
        self.job_times = cast(dict[str, JobTime], self.tables["job_times"])
        self.upgrades = cast(dict[str, OldClusterUpgrade], self.tables["upgrades"])
        self.derivations = cast(dict[str, Derivation], self.tables["derivations"])
        self.branches = cast(dict[str, Branch], self.tables["branches"])
        self.populations = cast(dict[str, Population], self.tables["populations"])
        self.prices = cast(dict[str, PriceHistory], self.tables["prices"])
        self.champion_periods = cast(dict[str, ChampionPeriod], self.tables["champion_periods"])
        self.pinned_templates = cast(dict[str, PinnedTemplate], self.tables["pinned_templates"])
        self.game_statistics = cast(dict[str, GameStatistics], self.tables["game_statistics"])
        self.selfplay_samples = cast(dict[str, SelfplaySamples], self.tables["selfplay_samples"])
        self.selfplay_verdicts = cast(dict[str, SelfplayVerdict], self.tables["selfplay_verdicts"])
        self.config_controls = cast(dict[str, ConfigControl], self.tables["config_controls"])
        #: The paused configs and their running branches. `config` and `configs` return them with `enabled` false.
        self.paused_configs: set[str] = set()
        self.tombstones = cast(dict[str, Tombstone], self.tables["tombstones"])
        self.training_lines = cast(dict[str, TrainingLines], self.tables["training_lines"])
        self.timings = cast(dict[str, PipelineTimings], self.tables["timings"])
        self.sizes = cast(dict[str, ConfigSizes], self.tables["sizes"])
        #: The configs and running branches as users have set them, without pauses and automatic sizes.
        self.stored_configs: dict[str, GameConfig] = {}
        self._voters = cast(dict[str, Voters], self.tables["voters"])
        #: The values behind the secret references in the rows. A follower has none.
        self.secrets = SecretStore()
        self.index = Indexes()
        self.copies = SnapshotTableCopies()
        self.timing = st.Timing()
        self.limits = st.Limits()
        self.retention = st.Retention()
        self.artifact_rules = st.Artifacts()
        self.autoscaling = st.Autoscaling()
        self.rentals = st.Rentals()
        self.schedule = st.Schedule()
        self.billing = st.Billing()
        #: Each external worker's latest claim and its time, newest last. This is local to the replica, so no transition
        #: may depend on it.
        self.latest_claims: dict[str, tuple[int, ClaimWork]] = {}
        #: The log index at which this replica last wrote each table, which `query_inputs` uses. Changes to the clock
        #: and the counters of the cluster row do not count. No transition may depend on it.
        self.changed_at_index: dict[str, int] = dict.fromkeys((*TABLES, EVERY_ENTRY), 0)
        self._keyed: dict[str, Struct] = {}
        #: The cached results of `_settings_in_group`, by name prefix.
        self._group_cache: dict[str, Mapping[str, Struct]] = {}

    def unwrap(self) -> State:
        """Return the state itself. A view of a state, such as that of `query_inputs`, returns the underlying state."""
        return self

    @property
    def now_ms(self) -> int:
        """The cluster clock."""
        return self.cluster.clock_ms

    @property
    def clock(self) -> ClusterClock:
        """The cluster clock with its recorded gaps, for ages in real time."""
        cluster = self.cluster
        return ClusterClock(cluster.clock_ms, cluster.wall_clock.gaps if cluster.wall_clock else ())

    @property
    def cost_clock(self) -> ClusterClock:
        """The cluster clock with the gaps that costs include."""
        return self.clock if self.cluster.supports(REAL_TIME_COSTS) else ClusterClock(self.now_ms)

    @property
    def is_created(self) -> bool:
        """Whether the first voter configuration has been applied, which follows a new cluster's feature level."""
        return bool(self.voters.voters)

    @property
    def needs_upgrade(self) -> bool:
        """Whether the cluster's level is too low to operate. Such a state is replicated, but nothing may act on it."""
        return self.cluster.feature_level < MINIMUM_FEATURE_LEVEL and self.is_created

    def find_upgrade_to(self, rule: int) -> OldClusterUpgrade | None:
        """Return the upgrade of an old cluster that introduced a rule up to the minimum level, if there was one."""
        return next((upgrade for upgrade in self.upgrades.values() if upgrade.from_level < rule), None)

    @property
    def is_paused(self) -> bool:
        """Whether the cluster is paused. Unlike `cluster.paused`, it does not make the clock an input of a query."""
        return self.cluster.paused

    @property
    def voters(self) -> Voters:
        """The current voters. The list is empty until the first leader records it."""
        return self._voters.get(VOTERS_KEY) or Voters(0, "", ())

    def config(self, key: str) -> GameConfig | None:
        return self._keyed.get(f"config/{key}")  # type: ignore[return-value]  # `cast` would double the cost

    def configs(self) -> Mapping[str, GameConfig]:
        """Return the game configs by key, sorted by key."""
        return self._settings_in_group("config/", GameConfig)

    def _settings_in_group[S: Struct](self, prefix: str, kind: type[S]) -> Mapping[str, S]:
        """Return the settings of one group by key, sorted by key. The result is cached until a setting is written."""
        # Read the cache reference first, so that a result that another thread computes from old settings is discarded.
        cache = self._group_cache
        settings = cache.get(prefix)
        if settings is None:
            settings = cache[prefix] = {
                name.removeprefix(prefix): value
                for name, value in sorted(self._keyed.items())
                if isinstance(value, kind)
            }
        return cast(Mapping[str, S], settings)

    def template(self, name: str) -> Template | None:
        """Return the setting template/`name`, or the template of a test, a command or a sweep that has this name."""
        if not name:
            return None
        stored = self.index.pinned_templates.get(name) or self._keyed.get(f"template/{name}")
        return stored or self._derive_template_of_command(name)  # type: ignore[return-value]  # `cast` would double the cost

    def _derive_template_of_command(self, name: str) -> Template | None:
        """Return the template of a command of `run` or of a sweep's lines, which differ only in their names."""
        if name.startswith(SWEEP_TEMPLATE_PREFIX):
            return self._derive_template_of_sweep(name.removeprefix(SWEEP_TEMPLATE_PREFIX))
        item = self.work.get(name.removeprefix(COMMAND_TEMPLATE_PREFIX))
        if item is None or not item.command or item.spec.template != name:
            return None
        return _build_command_template(item.command.project, item.command.python)

    def _derive_template_of_sweep(self, project: str) -> Template | None:
        cache = self._group_cache
        if SWEEP_TEMPLATE_PREFIX not in cache:
            cache[SWEEP_TEMPLATE_PREFIX] = {
                name: _build_command_template(name, self.find_interpreter_of_project(name))
                for name in ("", *self.projects())
            }
        return cast("Template | None", cache[SWEEP_TEMPLATE_PREFIX].get(project))

    def find_interpreter_of_project(self, project: str) -> str:
        """Return the interpreter with which the stages of a project run, or "" if they use that of the node."""
        for template in self.templates().values():
            if project and template.project == project and "python" in template.defaults:
                return template.defaults["python"]
        return ""

    def templates(self) -> Mapping[str, Template]:
        """Return the job templates in the settings by name."""
        return self._settings_in_group("template/", Template)

    def project(self, name: str) -> ProjectVersions | None:
        return cast("ProjectVersions | None", self._keyed.get(f"project/{name}"))

    def projects(self) -> Mapping[str, ProjectVersions]:
        """Return the code versions of every project, by project name."""
        return self._settings_in_group("project/", ProjectVersions)

    def host(self, name: str) -> st.Host | None:
        return cast("st.Host | None", self._keyed.get(f"host/{name}"))

    def hosts(self) -> Mapping[str, st.Host]:
        """Return the SSH hosts by name."""
        return self._settings_in_group("host/", st.Host)

    def hosts_of_gateway(self, gateway: str) -> dict[str, st.Host]:
        """Return the SSH hosts that a gateway manages."""
        return {name: host for name, host in self.hosts().items() if host.gateway == gateway}

    def machines(self) -> Mapping[str, st.Machine]:
        """Return the machine inventory by name."""
        return self._settings_in_group("machine/", st.Machine)

    def resource_needs(self, spec: AddWork | Stage) -> Needs:
        """Return the resource requirements of an item or stage, falling back to those of its template."""
        return spec.needs or self.needs_of_template(spec.template)

    def needs_of_template(self, name: str) -> Needs:
        """Return a template's resource requirements, which apply to items that do not specify their own."""
        template = self.template(name)
        return (template.needs if template else None) or ONE_SLOT

    def keeps_training_state(self, key: str) -> bool:
        """Return whether the training program of a config or running branch keeps a state directory."""
        config = self.config(key)
        template = self.template(config.training.stage.template) if config is not None else None
        return template is not None and template.state

    def controller(self, name: str) -> st.Controller:
        return cast("st.Controller | None", self._keyed.get(f"controller/{name}")) or st.Controller()

    def load(self, tables: Mapping[str, Iterable[Row]]) -> None:
        """Load rows into an empty state. Settings are loaded first, because deadlines depend on them."""
        for name in sorted(tables, key=lambda name: name != "settings"):
            rows, key_of = self.tables[name], KEYS[name]
            rows.update((key_of(row), row) for row in tables[name])
            update_index = self.index.updaters.get(name)
            if update_index is not None:
                for key, row in rows.items():
                    update_index(key, None, row)
            if name == "settings":
                for key, setting in self.settings.items():
                    self.apply_setting(key, setting.value)
            elif name == "branches":
                for branch in self.branches.values():
                    self.refresh_branch_settings(branch)
        for key in (*self.config_controls, *self.sizes):
            self.refresh_config(key)
        self.cluster = cast(Cluster, self.tables["cluster"][CLUSTER_KEY])
        self.copies.copy_large_tables(self.tables)
        self._rebuild_deadline_queue()

    def row_deadline_ms(self, table: str, key: str) -> int:
        """Return a row's actual deadline, or 0 if the row has no deadline or has been deleted."""
        row = self.tables[table].get(key)
        if row is None or (isinstance(row, Work) and self._has_waiting_dependents(row)):
            return 0
        if isinstance(row, Work) and row.line and row.status not in OPEN_WORK:
            return 0 if self.cluster.supports(KEPT_RESULTS) else self._compute_expiry_of_line_ms(row)
        due_ms = deadlines.effective_deadline_ms(
            table, row, self.peers, self.timing, self.retention, self.cluster.feature_level
        )
        if due_ms and isinstance(row, Work) and row.spec.gauntlet and row.status not in OPEN_WORK:
            return self._extend_expiry_to_test(row, due_ms) if self.cluster.supports(KEPT_TEST_GAMES) else due_ms
        return due_ms

    def _extend_expiry_to_test(self, item: Work, due_ms: int) -> int:
        """Count an item's retention from the end of its test, so that all game records can be downloaded together.

        The deadline queue relies on deadlines that never move earlier. A running test cannot end before now, and a
        test is deleted only with its config, whose remaining items are then left to the purge.
        """
        test = self.gauntlets.get(item.spec.gauntlet) or self.plans.get(item.spec.gauntlet)
        if test is not None and test.spec.config == item.spec.config:
            return max(due_ms, (test.finished_at_ms or self.now_ms) + self.retention.work_ms)
        tombstone = self.tombstones.get(f"config/{item.spec.config}")
        return 0 if tombstone is not None and tombstone.is_purging else due_ms

    def _compute_expiry_of_line_ms(self, line: Work) -> int:
        """Count a line's retention from the end of its sweep, so that a long sweep can be collected as a whole."""
        end_ms, last_line = next(reversed(self.index.line_ends[line.spec.work_type]))
        # The last line goes last, because the deadline queue relies on deadlines that never move earlier.
        return min(end_ms, self.now_ms) + self.retention.work_ms + (line.work == last_line)

    def _has_waiting_dependents(self, row: Work) -> bool:
        """Return whether a completed item must be retained because items that depend on it may still run."""
        return (
            row.status is WorkStatus.COMPLETED
            and row.work in self.index.dependents
            and self.cluster.supports(STRICT_DEPENDENCIES)
        )

    def _rebuild_deadline_queue(self) -> None:
        """Rebuild the deadline queue from all rows."""
        for name, due in deadlines.DUE_TIMES.items():
            dues = ((key, due(row, self.timing, self.retention)) for key, row in self.tables[name].items())
            self.index.queued[name] = {key: at for key, at in dues if at}
        if self.cluster.supports(KEPT_RESULTS):
            # Finished lines have no deadline, and the first entry would otherwise have to check every old line.
            for lines in self.index.line_ends.values():
                for _, name in lines:
                    self.index.queued["work"].pop(name, None)
        self.index.rebuild_heap()

    def _reschedule_deadlines(self, tables: Iterable[str]) -> None:
        """Reschedule the rows of these tables, because their deadlines may have moved earlier."""
        for name in tables:
            due = deadlines.DUE_TIMES[name]
            for key, row in self.tables[name].items():
                self.index.schedule(name, key, due(row, self.timing, self.retention))

    def apply_setting(self, name: str, text: str) -> None:
        """Decode a setting's value and put it into effect."""
        value = settings_codec.decode_setting_json(name, text)
        if isinstance(value, st.Timing):
            old_timing, self.timing = self.timing, value
            self._reschedule_deadlines(deadlines.tables_with_shortened_deadlines(old_timing, value))
        elif isinstance(value, st.Limits):
            self.limits = value
        elif isinstance(value, st.Retention):
            old_retention, self.retention = self.retention, value
            self._reschedule_deadlines(deadlines.tables_with_shortened_deadlines(old_retention, value))
        elif isinstance(value, st.Artifacts):
            self.artifact_rules = value
        elif isinstance(value, st.Autoscaling):
            self.autoscaling = value
        elif isinstance(value, st.Rentals):
            self.rentals = value
        elif isinstance(value, st.Schedule):
            self.schedule = value
        elif isinstance(value, st.Billing):
            self.billing = value
        else:
            key = name.removeprefix("config/")
            self._keyed[name] = (
                self._put_config_into_effect(key, key, value) if isinstance(value, GameConfig) else value
            )
            self._group_cache = {}
            for branch in self.index.branches.get(key, {}).values():
                self.refresh_branch_settings(branch)

    def _put_config_into_effect(self, key: str, root: str, config: GameConfig) -> GameConfig:
        """Return the settings in effect for the config or branch `key`. They are disabled while `root` is paused."""
        self.stored_configs[key] = config
        row = self.sizes.get(self.find_owner_of_sizes(key))
        config = apply_sizes(config, row.sizes if row is not None else None)
        if root in self.sizes:
            # Even a branch with its own sizes must play games of the same quality as the runs that it is compared with.
            config = apply_depth(config, self.sizes[root].sizes.simulations)
        control = self.config_controls.get(root)
        if control is None or not control.paused:
            self.paused_configs.discard(key)
            return config
        self.paused_configs.add(key)
        return replace(config, enabled=False)

    def find_owner_of_sizes(self, key: str) -> str:
        """Return the config whose automatic sizes apply. A branch has those of its parent, for a fair comparison."""
        branch = self.branches.get(key)
        if branch is None or branch.spec.anew:
            return key
        parent = self.stored_configs.get(branch.spec.parent)
        return branch.spec.parent if parent is not None and parent.training.is_independent else key

    def refresh_config(self, key: str) -> None:
        """Put the pause, the resumption or the new sizes of a config or branch into effect."""
        if (setting := self.settings.get(f"config/{key}")) is not None:
            self.apply_setting(setting.name, setting.value)
        elif (branch := self.branches.get(key)) is not None:
            self.refresh_branch_settings(branch)

    def refresh_branch_settings(self, branch: Branch) -> None:
        """Recompute a branch's settings, which exist only while the branch is running."""
        name, parent = f"config/{branch.branch}", branch.spec.parent
        if branch.status is not BranchStatus.RUNNING:
            self.remove_branch_settings(branch.branch)
            return
        self._group_cache = {}
        text = self.settings[f"config/{parent}"].value
        try:
            config = branch_settings.build_branch_config(parent, text, branch.spec.changes)
        except ValueError:
            config = branch_settings.build_disabled_branch_config(parent, text)
        if branch.growth:
            size = branch.growth.larger
            config = branch_settings.build_growth_attempt_config(config, size.channels, size.blocks)
        self._keyed[name] = self._put_config_into_effect(branch.branch, parent, config)

    def remove_branch_settings(self, key: str) -> None:
        self._keyed.pop(f"config/{key}", None)
        self.stored_configs.pop(key, None)
        self.paused_configs.discard(key)
        self._group_cache = {}

    def remove_setting(self, name: str) -> None:
        del self._keyed[name]
        if name.startswith("config/"):
            del self.stored_configs[name.removeprefix("config/")]
        self.paused_configs.discard(name.removeprefix("config/"))
        self._group_cache = {}

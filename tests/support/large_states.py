"""The state of a long-running cluster of any size. Rows are built directly, because commands would take minutes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import combinations, cycle, islice
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.config import settings_profiles
from statemachine import settings as st
from statemachine.commands import decode_command, encode_command
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.work import AddWork
from statemachine.entries import encode_entry
from statemachine.errors import Done
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.schema.artifacts import Artifact
from statemachine.schema.figures import Speed, Totals, Usage
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.matches import Match, PairStanding, pair_key
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.tables import Row
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.tallies import add_match_to_standing
from statemachine.types import Evidence, Gpu, Input, MatchResult, PeerFacts, Tally
from tests.support.state_machine import digest_of

GIB = 1 << 30
HOUR_MS = 3_600_000
NOW_MS = 1_000 * HOUR_MS
CARDS = ("NVIDIA H100 80GB HBM3", "NVIDIA A100 80GB PCIe", "NVIDIA GeForce RTX 4090", "NVIDIA GeForce RTX 3090")
HARNESS = "policy-only"


class ClusterSize(Struct, frozen=True):
    """The size parameters of a generated cluster state."""

    nodes: int = 50
    gpus: int = 4
    configs: int = 30
    models: int = 500
    matches: int = 10_000
    waiting: int = 20_000
    #: The fraction of GPUs that run a job.
    busy: float = 0.5
    #: The number of game files per config.
    files: int = 100

    def times(self, factor: int) -> ClusterSize:
        """Scale the cluster by `factor`, keeping the size of each node and each config."""
        return replace(
            self,
            nodes=factor * self.nodes,
            configs=factor * self.configs,
            models=factor * self.models,
            matches=factor * self.matches,
            waiting=factor * self.waiting,
        )


def build_large_state(size: ClusterSize) -> StateMachine:
    """Build a state machine of the given size."""
    machine = StateMachine()
    machine.state.load(_Rows(size, _settled(size)).tables())
    return machine


def build_aged_state(size: ClusterSize) -> StateMachine:
    """Build a state machine whose matches follow the line of champions, as in a pipeline that has run for months."""
    machine = StateMachine()
    machine.state.load(_AgedRows(size, _settled(size)).tables())
    return machine


def list_config_keys(size: ClusterSize) -> list[str]:
    """Return the config keys."""
    return [f"board{n}_2p" for n in range(size.configs)]


def _settled(size: ClusterSize) -> State:
    """Build a state with typical fleet settings and the requested number of identical configs."""
    machine = StateMachine()
    limits = ChangeSetting("limits", settings_codec.encode(st.Limits(pending_per_class=10**9, peers=10**6)))
    profile = [
        decode_command(one) for one in settings_profiles.encode_profile_commands(settings_profiles.Profile.FLEET)
    ]
    usual = next(one for one in profile if one.name.startswith("config/"))
    others = [one for one in profile if not one.name.startswith("config/")]
    configs = [replace(usual, name=f"config/{key}") for key in list_config_keys(size)]
    commands = [encode_command(one) for one in (RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), limits, *others, *configs)]
    results = machine.apply(1, 1, encode_entry(1, 0, commands))
    assert all(isinstance(one, Done) for one in results), results
    return machine.state


class _Rows:
    def __init__(self, size: ClusterSize, state: State) -> None:
        self.size = size
        self.keys = list_config_keys(size)
        self.state = state
        self.seq = 0
        self.made: dict[str, list[Row]] = defaultdict(list)
        #: The models of each config, oldest first.
        self.shelves: dict[str, list[str]] = {}

    def tables(self) -> dict[str, list[Row]]:
        self._peers()
        for number, key in enumerate(self.keys):
            self._models(number, key)
        self._matches()
        self._waiting()
        self._running()
        cluster = replace(self.state.cluster, clock_ms=NOW_MS, seq=self.seq, fence=self.seq)
        settings = [replace(row, at_ms=1) for row in self.state.settings.values()]
        return {"cluster": [cluster], "settings": settings, **self.made}  # type: ignore[dict-item]

    def next(self) -> int:
        self.seq += 1
        return self.seq

    def _add(self, table: str, row: Any) -> None:
        self.made[table].append(row)

    def _peers(self) -> None:
        for n in range(self.size.nodes):
            gpus = tuple(Gpu(f"GPU-{n}-{k}", CARDS[n % len(CARDS)], 80 * GIB) for k in range(self.size.gpus))
            facts = PeerFacts(cpu_slots=32, ram_bytes=256 * GIB, disk_free_bytes=1_000 * GIB, gpus=gpus)
            where = f"http://node-{n}.invalid:8770"  # A real node that loads this state contacts its peers.
            self._add("peers", Peer(f"node-{n}", 1, "b", "follower", where, facts, PeerStatus.ALIVE, 0, NOW_MS))

    def _models(self, number: int, key: str) -> None:
        """Add a config's models. Every fourth model was promoted, and the last model awaits evaluation."""
        count = len(range(number, self.size.models, self.size.configs))
        shelf = self.shelves[key] = [digest_of(f"{key} {n}") for n in range(count)]
        promoted = [n for n in range(count - 1) if n % 4 == 0]
        champion = ""
        for n, digest in enumerate(shelf):
            at_ms = NOW_MS - (count - n) * HOUR_MS
            evidence = self._test(key, digest, champion, at_ms, n in promoted) if champion and n < count - 1 else None
            status = ModelStatus.REJECTED if n < count - 1 else ModelStatus.CANDIDATE
            if n in promoted:
                status = ModelStatus.CHAMPION if n == promoted[-1] else ModelStatus.FORMER
                champion = digest
            work = f"training-{key}-g{n}-0"
            promoted_at_ms = at_ms if n in promoted else 0
            row = Model(digest, key, n, status, self.next(), at_ms, "", work, promoted_at_ms, evidence, 1_000 * n)
            self._add("models", row)
            holders = tuple(f"node-{(number + k) % self.size.nodes}" for k in range(3))
            self._add("artifacts", Artifact(digest, 1_000_000, "model", key, self.next(), at_ms, holders=holders))
            spec = AddWork(work, "training", key, template="training")
            metrics = {"validation_value_loss": "0.5", "constant_value_loss": "0.7"}
            done = Work(spec, WorkStatus.COMPLETED, self.next(), at_ms, at_ms, finished_at_ms=at_ms, metrics=metrics)
            self._add("work", done)
        for n in range(self.size.files):
            digest = digest_of(f"games {key} {n}")
            holders = (f"node-{n % self.size.nodes}",)
            file = Artifact(digest, 80_000, "games", key, self.next(), NOW_MS - HOUR_MS, {"games": 50}, holders)
            self._add("artifacts", file)
        self._add("totals", Totals(key, 1_000 * count, 20_000 * count, 20 * count, count, 1_000, count, len(promoted)))
        for kind, games in (("selfplay", 1_000 * count), ("training", 0), ("evaluation", 0)):
            self._add("usage", Usage(kind, key, True, count * HOUR_MS, HOUR_MS, games, NOW_MS - HOUR_MS // 4))
        for card in CARDS:
            self._add("speeds", Speed("selfplay", key, card, 1, (1_000, 1_100), NOW_MS - HOUR_MS))

    def _test(self, key: str, digest: str, champion: str, at_ms: int, promoted: bool) -> Evidence:
        name = f"gauntlet-{key}-{digest[:8]}-{champion[:8]}-t0"
        won = 130 if promoted else 90
        spec = StartGauntlet(name, key, digest, f"{champion}@{HARNESS}")
        evidence = Evidence("gauntlet", name, 200, 100)
        status = GauntletStatus.ACCEPTED if promoted else GauntletStatus.REJECTED
        tally = (Tally(seats_a=1, seats_b=1, wins_a=won, wins_b=200 - won, draws=0),)
        histogram = (0, 0, 100, 0, 0)
        row = Gauntlet(spec, status, self.next(), at_ms, tally, histogram, {}, at_ms, evidence)
        self._add("gauntlets", row)
        return evidence

    def _matches(self) -> None:
        """Add the same number of matches to each config, cycling through all pairs of its models and two baselines."""
        sums: dict[str, PairStanding] = {}
        for number, key in enumerate(self.keys):
            pairs = cycle(self._pairs([f"{digest}@{HARNESS}" for digest in self.shelves[key]]))
            for n, (a, b) in enumerate(islice(pairs, len(range(number, self.size.matches, self.size.configs)))):
                won = 10 + (n * 7) % 21
                tally = Tally(seats_a=1, seats_b=1, wins_a=won, wins_b=40 - won, draws=0)
                result = MatchResult(a, b, (tally,), (0, 0, 20, 0, 0))
                peer = f"node-{(number + n) % self.size.nodes}"
                self._add("matches", Match(f"evaluation-{key}-{n}.1@0", key, result, NOW_MS - HOUR_MS, peer))
                pair = pair_key(key, a, b)
                sums[pair] = add_match_to_standing(sums.get(pair) or PairStanding(key, a, b), result, 1)
        self.made["standings"] = list(sums.values())

    def _pairs(self, models: list[str]) -> Iterable[tuple[str, str]]:
        return combinations(sorted(["heuristic", "random", *models]), 2)

    def _champion(self, key: str) -> str:
        shelf = self.shelves[key]
        return shelf[(max(len(shelf) - 2, 0)) // 4 * 4]

    def _waiting(self) -> None:
        """Add queued items: one in twenty is an evaluation, and the rest are selfplay."""
        for n in range(self.size.waiting):
            key = self.keys[n % self.size.configs]
            model = (Input("model", self._champion(key)),)
            if n // self.size.configs % 20:
                name, kind, priority = f"selfplay-{key}-{n}", "selfplay", 50
            else:
                name, kind, priority = f"rating-{key}-{n}", "evaluation", 50
            config = self.state.configs()[key]
            stage = config.selfplay.stage if kind == "selfplay" else config.gate.stage
            params = {**stage.params, "games": "50", "groups": "10", "seed": str(n), "participant_a": "random"}
            spec = AddWork(name, kind, key, priority, stage.template, params, model, needs=stage.needs)
            self._add("work", Work(spec, WorkStatus.PENDING, self.next(), NOW_MS - HOUR_MS, NOW_MS - HOUR_MS))

    def _running(self) -> None:
        busy = int(self.size.gpus * self.size.busy)
        for n in range(self.size.nodes * busy):
            node, gpu = divmod(n, busy)
            key = self.keys[n % self.size.configs]
            stage = self.state.configs()[key].selfplay.stage
            name, job = f"running-{key}-{n}", f"running-{key}-{n}.1"
            at_ms = NOW_MS - n % 600_000
            spec = AddWork(name, "selfplay", key, 50, stage.template, {"games": "50"}, needs=stage.needs)
            self._add("work", Work(spec, WorkStatus.RUNNING, self.next(), at_ms, at_ms, 0, 1, 1, 0, job))
            row = Job(
                job=job,
                work=name,
                work_type="selfplay",
                config=key,
                peer=f"node-{node}",
                incarnation=1,
                fence=self.next(),
                desired=Desired.RUN,
                actual=Actual.RUNNING,
                granted_at_ms=at_ms,
                lease_ms=300_000,
                renewed_at_ms=NOW_MS,
                needs=self.state.resource_needs(spec),
                timeout_ms=24 * HOUR_MS,
                gpus=(f"GPU-{node}-{gpu}",),
                started_at_ms=at_ms,
            )
            self._add("jobs", row)


class _AgedRows(_Rows):
    def _pairs(self, models: list[str]) -> Iterable[tuple[str, str]]:
        """Pair each model with the champion of its time, and each champion with the baselines and an earlier one."""
        for number, model in enumerate(models[1:-1], 1):
            yield model, models[(number - 1) // 4 * 4]
            if number % 4 == 0:
                yield from ((model, other) for other in ("heuristic", "random", models[max(number - 12, 0)]))

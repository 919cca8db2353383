"""Repeats a sample backwards in time, as the default retention of a new cluster would have left it.

Copies would compress far better than real rows, so each gets its own digests, IDs, times, seeds, scores and nodes.
"""

from __future__ import annotations

import hashlib
import random
import re
from collections import defaultdict
from typing import Any

import msgspec
from msgspec.structs import replace

from statemachine.artifacts.old_files import MAX_OLD_FILES
from statemachine.schema.artifacts import LOSS_CURVES
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.job_times import HOUR_MS, JobTime
from statemachine.schema.models import ModelStatus
from statemachine.schema.prices import PriceHistory, PricePeriod
from statemachine.schema.tables import TABLES
from statemachine.schema.tokens import Token
from statemachine.schema.work import OPEN_WORK
from statemachine.settings import Retention
from statemachine.types import Scope, Tally
from statemachine.work.retention import DEFAULT_PIPELINE_ITEMS, EARLIER_PIPELINE_ITEMS
from tests.bench.aged_sample import DAY_MS, FIRST_GENERATION, Sample, Tables
from tests.simulation.generations.workloads import KEY

#: 40 machines with this lifetime leave 43,200 departed machines in 90 days.
MACHINE_LIFE_MS = 2 * HOUR_MS
WORK_MS = Retention().work_ms
_VARYING_TEXT = re.compile(
    r'(?P<time>(?<=_ms":)8\d{9})|(?P<seed>(?<="seed":")\d+)|(?P<serial>\b1000\d{5,6}\b)'
    r'|(?P<generation>(?:(?<=-g)|(?<="generation":))30\d{4})|(?P<node>node-\d+)'
    r'|(?P<amount>(?:(?<=machine_ms":)|(?<="games_seen":)|(?<="games_seen":")|(?<="games":)|(?<=llr_milli":-))\d{4,})'
    r"|(?P<digest>\b(?:[0-9a-f]{64}|[0-9a-f]{12}|[0-9a-f]{8})\b)"
)


def _hash(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def _name_machine(slot: str, at_ms: int) -> str:
    return f"rented-5c0e1f7a-{_hash(slot, at_ms // MACHINE_LIFE_MS)[:8]}"


class _History:
    def __init__(self, sample: Sample, days: float, generations_per_day: int, *, has_details: bool) -> None:
        self.rows: Tables = defaultdict(list)
        self._new, self._has_details, self._rng = sample.new, has_details, random.Random(1)
        self._now_ms, self._sample_ms = sample.tables["cluster"][0].clock_ms, sample.period_ms
        self._machines = len(sample.tables["peers"])
        models = sorted(sample.tables["models"], key=lambda model: model.seq)
        self._end_ms, self._generations = models[0].created_at_ms, len(sample.new["models"])
        self._positions = {model.digest[:8]: n + self._generations - len(models) for n, model in enumerate(models)}
        self._period_ms = self._generations * DAY_MS // generations_per_day if generations_per_day else sample.period_ms
        self._copies = int(days * DAY_MS / self._period_ms)
        self._holders = tuple(sorted(peer.peer for peer in sample.tables["peers"])[:2])
        self._item_limit = EARLIER_PIPELINE_ITEMS if has_details else DEFAULT_PIPELINE_ITEMS
        self._item_limit -= len(sample.tables["work"])
        for copy in range(self._copies):
            self._copy = copy
            self._texts: dict[str, str] = {}
            self._at_ms = self._end_ms - (self._copies - self._copy - 1) * self._period_ms
            is_recent = self._now_ms - self._at_ms + self._period_ms < WORK_MS
            self._add_generations(has_matches=is_recent or has_details)
            self._add_old_games()
            if is_recent:
                self._add_work()
        self._add_old_champions()
        self._add_machines(max(self._now_ms - WORK_MS, self._end_ms - int(days * DAY_MS)))

    def _copy_rows(self, table: str, rows: list[Any] | None = None) -> list[Any]:
        def replace_text(match: re.Match[str]) -> str:
            if match[0] not in self._texts:
                self._texts[match[0]] = str(self._choose_value(match.lastgroup, match[0]))
            return self._texts[match[0]]

        text = msgspec.json.encode(self._new[table] if rows is None else rows).decode()
        return msgspec.json.decode(_VARYING_TEXT.sub(replace_text, text), type=list[TABLES[table]])

    def _choose_value(self, kind: str | None, text: str) -> object:
        match kind:
            case "time":
                age_ms = (self._now_ms - int(text)) * self._period_ms // self._sample_ms
                return self._at_ms - age_ms - self._rng.randrange(500)
            case "seed":
                return self._rng.randrange(2**31)
            case "serial":
                return int(text) - (self._copies - self._copy) * 9_973
            case "generation":
                return int(text) - FIRST_GENERATION + self._copy * self._generations
            case "node":
                return _name_machine(text, self._at_ms)
            case "amount":
                return int(text) + self._rng.randrange(min(int(text) // 5, 50_000))
        if text[:8] in self._positions:
            return _hash(max(self._copy * self._generations + self._positions[text[:8]], 0))[: len(text)]
        return _hash(self._copy, text) if len(text) == 64 else text

    def _vary_score(self, row: Any) -> Any:
        if not row.histogram:
            return row
        bins = tuple(max(round(self._rng.gauss(count, count**0.5 / 2)), min(count, 1)) for count in row.histogram)
        return replace(row, histogram=bins, tally=(Tally(1, 1, 2 * bins[4] + bins[2], 2 * bins[0] + bins[2], 0),))

    def _add_generations(self, *, has_matches: bool) -> None:
        rows = self.rows
        for model, lineage in zip(self._copy_rows("models"), self._copy_rows("derivations"), strict=True):
            status = ModelStatus.FORMER if model.promoted_at_ms else ModelStatus.REJECTED
            parent = model.parent if rows["models"] else ""
            rows["models"].append(replace(model, status=status, parent=parent, state=_hash(model.digest)))
            rows["derivations"].append(replace(lineage, state=_hash(parent)))
        for test in map(self._vary_score, self._copy_rows("gauntlets")):
            changes: dict[str, object] = {} if has_matches else {"matches_expired": True}
            if test.status in (GauntletStatus.RUNNING, GauntletStatus.INCONCLUSIVE):
                changes |= {"status": GauntletStatus.SUPERSEDED, "finished_at_ms": self._at_ms}
            rows["gauntlets"].append(replace(test, **changes))
        for standing in self._copy_rows("standings"):
            if standing.a < standing.b:
                rows["standings"].append(self._vary_score(standing))
            elif standing.a > standing.b:
                swapped = replace(standing, a=standing.b, b=standing.a, histogram=standing.histogram[::-1])
                rows["standings"].append(self._vary_score(swapped))
        rows["champion_periods"] += self._copy_rows("champion_periods")
        if has_matches:
            rows["matches"] += (replace(m, result=self._vary_score(m.result)) for m in self._copy_rows("matches"))

    def _add_old_games(self) -> None:
        """The stores have room, so the files reach the limit of the cluster."""
        files = [file for file in self._new["artifacts"] if file.kind == "games"]
        if (self._copies - self._copy) * len(files) <= MAX_OLD_FILES["games"]:
            copies = self._copy_rows("artifacts", files)
            self.rows["artifacts"] += (replace(file, holders=self._holders) for file in copies)

    def _add_old_champions(self) -> None:
        file = next(file for file in self._new["artifacts"] if file.kind == "model")
        champions = [model for model in self.rows["models"] if model.status is ModelStatus.FORMER]
        for model in champions[-MAX_OLD_FILES["model"] :]:
            row = replace(file, digest=model.digest, seq=model.seq, created_at_ms=model.created_at_ms)
            row = replace(row, holders=self._holders, job=f"{model.work}.1", parent=model.parent)
            losses = replace(row, digest=_hash("losses", model.digest), kind=LOSS_CURVES, name=model.work)
            self.rows["artifacts"] += (row, losses)

    def _add_work(self) -> None:
        items = [item for item in self._new["work"] if item.status not in OPEN_WORK]
        if (self._copies - self._copy) * len(items) > self._item_limit:
            items = [item for item in items if item.spec.work_type == "training"]
            if not self._has_details:
                self._add_job_times()
        names = {item.work for item in items}
        self.rows["jobs"] += self._copy_rows("jobs", [job for job in self._new["jobs"] if job.work in names])
        self.rows["work"] += self._copy_rows("work", [*map(self._shorten_inputs, items)])

    def _shorten_inputs(self, item: Any) -> Any:
        if self._has_details or item.spec.work_type != "training":
            return item
        inputs = item.spec.inputs
        return replace(item, spec=replace(item.spec, inputs=inputs[:1]), expired_inputs=len(inputs) - 1)

    def _add_job_times(self) -> None:
        if self._at_ms // HOUR_MS == (self._at_ms - self._period_ms) // HOUR_MS:
            return
        jobs = len(self._new["jobs"]) * HOUR_MS // self._period_ms // self._machines
        for slot in range(self._machines):
            end_ms = self._at_ms // HOUR_MS * HOUR_MS - self._rng.randrange(1, 60_000)
            node, run_ms = _name_machine(f"node-{slot}", end_ms), int(HOUR_MS * self._rng.uniform(0.9, 0.97))
            self.rows["job_times"].append(JobTime(KEY, node, 1, 1, 1, end_ms - HOUR_MS, end_ms, jobs, run_ms))

    def _add_machines(self, since_ms: int) -> None:
        """A departed machine has a price history and a token for seven days, and then only its name remains."""
        for start_ms in range(since_ms - since_ms % MACHINE_LIFE_MS, self._end_ms, MACHINE_LIFE_MS):
            end_ms, uptime = min(start_ms + MACHINE_LIFE_MS, self._end_ms), PricePeriod(start_ms, 10**8, True, 1, 8)
            for name in (_name_machine(f"node-{slot}", start_ms) for slot in range(self._machines)):
                self.rows["prices"].append(PriceHistory(name, (uptime, replace(uptime, since_ms=end_ms, billed=False))))
                token = Token(name, Scope.NODE, _hash(name), start_ms, peer=name, ended="left", ended_at_ms=end_ms)
                self.rows["tokens"].append(token)


def add_history(sample: Sample, days: float, generations_per_day: int, *, has_details: bool = False) -> Tables:
    """A rate of 0 keeps that of the sample. With `has_details`, the cluster was created at feature level 7."""
    old = _History(sample, days, generations_per_day, has_details=has_details).rows
    first, *others = sorted(sample.tables["models"], key=lambda model: model.seq)
    # One parent and one result connect the history to the simulated run. Only champions are certain to have games.
    link, last = sample.new["standings"][0], old["models"][-1].digest
    a, b = sorted(rows["champion_periods"][-1].model + link.a[64:] for rows in (old, sample.tables))
    old["standings"] = [*{(row.a, row.b): row for row in old["standings"]}.values(), replace(link, a=a, b=b)]
    tables = {name: old[name] + rows for name, rows in sample.tables.items()}
    tables["models"] = [*old["models"], replace(first, parent=last), *others]
    tables["champion_periods"] = [replace(row, number=n) for n, row in enumerate(tables["champion_periods"], 1)]
    if has_details:
        tables["cluster"] = [replace(tables["cluster"][0], initial_level=7)]
    return tables

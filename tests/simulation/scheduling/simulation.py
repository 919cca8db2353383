"""Simulates a fleet in virtual time. Job durations depend on the GPU; the real controllers make all decisions."""

from __future__ import annotations

import random
import statistics
import tomllib
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import Profile
from ringrift_cluster.scheduler.gpu_performance import estimate_relative_gpu_power
from statemachine.accounting.speeds import get_params_with_job_game_count
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.schema.jobs import Desired, Job
from statemachine.types import Gpu, PeerFacts
from tests.simulation.scheduling.step_loop import GIB, SteppedFleet

DEFAULT = Path(__file__).with_name("fleet.toml")
#: Interval between heartbeats and between controller passes.
STEP_S = 10
#: Compute power of the fastest GPU, to which job durations refer.
FASTEST = 2000


@dataclass
class Card:
    """One GPU and its usage statistics."""

    name: str
    #: Speed relative to the fastest GPU.
    speed: float
    power: int
    busy_s: float = 0
    #: Time assigned to jobs that had not started computing yet.
    starting_s: float = 0
    work: dict[str, int] = field(default_factory=lambda: defaultdict(int))


@dataclass
class Config:
    """Statistics of the work done for one game config."""

    weight: int
    #: Total work, in seconds on the fastest GPU.
    work_s: float = 0
    last_games_s: float = 0
    #: Longest gap between two self-play jobs that produced games.
    longest_without_s: float = 0


@dataclass
class Running:
    """A running job: its remaining startup seconds and its remaining work in seconds on the fastest GPU."""

    start_s: float
    left_s: float
    whole_s: float


class Simulation(SteppedFleet):
    """Simulates the machines of a fleet description, starting from their first minute."""

    def __init__(self, description: dict[str, Any], seed: int = 1, step_s: int = STEP_S) -> None:
        super().__init__(seed, step_s, Profile.FLEET)
        self.description = description
        self.rng = random.Random(seed)
        for name, changes in description.get("settings", {}).items():
            self.change(name, changes)
        self.cards: dict[str, Card] = {}
        for machines in description["machines"]:
            self._join(machines)
        self.configs = {key: Config(config.weight) for key, config in self.state.configs().items()}
        self.running: dict[str, Running] = {}
        self.waited_s: list[float] = []

    def change(self, name: str, changes: dict[str, Any]) -> None:
        """Change fields of a setting, including nested fields."""
        row = self.state.settings.get(name)
        value = msgspec.json.encode(_merged(msgspec.json.decode(row.value) if row else {}, changes)).decode()
        (answer,) = self.apply(ChangeSetting(name, value))
        if type(answer).__name__ != "Done":
            raise ValueError(f"the setting {name!r} of the description is refused: {answer}")

    def branch(self, parent: str, names: list[str], hours: int) -> None:
        """Create experiment branches of a config, each with a budget of `hours` on the fastest GPU."""
        specs = tuple(BranchSpec(f"{parent}.{name}", parent, name, machine_ms=hours * 3_600_000) for name in names)
        (answer,) = self.apply(StartBranches(specs))
        if type(answer).__name__ != "Done":
            raise ValueError(f"branches of {parent} are refused: {answer}")
        weight = self.configs[parent].weight
        self.configs |= {spec.branch: Config(weight, last_games_s=self.elapsed_s) for spec in specs}

    def _luck(self, name: str) -> float:
        """Return the factor by which a GPU model's real speed differs from its rated power."""
        spread = self.description["jobs"]["speed_differs_by"]
        return random.Random(name).uniform(1 - spread, 1 + spread)

    def _join(self, machines: dict[str, Any]) -> None:
        for n in range(machines.get("count", 1)):
            name = f"{machines['name']}-{n}"
            memory = machines["vram_gib"] * GIB
            gpus = tuple(Gpu(f"GPU-{name}-{k}", machines["gpu"], memory) for k in range(machines.get("gpus", 1)))
            facts = PeerFacts(cpu_slots=machines["cores"], ram_bytes=machines["ram_gib"] * GIB, gpus=gpus)
            self.join(name, facts)
            for gpu in gpus:
                power = estimate_relative_gpu_power(gpu.name, gpu.memory_bytes)
                self.cards[gpu.uuid] = Card(gpu.name, (power / FASTEST) ** 0.5 * self._luck(gpu.name), power)

    def run_until_hour(self, hour: float) -> None:
        self.run(hour * 3600 - self.elapsed_s)
        for config in self.configs.values():
            config.longest_without_s = max(config.longest_without_s, self.elapsed_s - config.last_games_s)

    def _advance_jobs(self, jobs: list[Job], step_s: int) -> None:
        sharers = Counter(uuid for job in jobs if self.running[job.job].start_s <= 0 for uuid in job.gpus)
        for uuid, card in self.cards.items():
            card.busy_s += step_s * (uuid in sharers)
        for uuid in {uuid for job in jobs for uuid in job.gpus} - sharers.keys():
            self.cards[uuid].starting_s += step_s
        for job in jobs:
            self._advance(job, sharers)

    def _start_job(self, job: Job) -> None:
        work = self.state.work[job.work]
        whole_s = self._duration_s(job) * self.rng.uniform(0.9, 1.1)
        self.running[job.job] = Running(self.description["jobs"]["start_s"], whole_s, whole_s)
        for uuid in job.gpus:
            self.cards[uuid].work[job.work_type] += 1
        if job.work_type == "training":
            self.waited_s.append((self.state.now_ms - work.created_at_ms) / 1_000)
        self.apply(ReportJob(job.job, job.fence, "starting"), step_ms=0)

    def _duration_s(self, job: Job) -> float:
        params = get_params_with_job_game_count(self.state.work[job.work], job)
        board = self.description["boards"][job.config.rpartition("_")[0]]
        if job.work_type == "selfplay":
            return int(params["games"]) * float(board["selfplay_game_s"])
        if job.work_type in ("evaluation", "audit"):
            players = self.state.configs()[job.config].players
            games = int(params["groups"]) * (2 if players == 2 else 2 * players)
            return games * float(board["evaluation_game_s"])
        return float(board["training_s"]) if job.work_type == "training" else 1.0

    def _advance(self, job: Job, sharers: dict[str, int]) -> None:
        progress, config = self.running[job.job], self.configs[job.config]
        if progress.start_s > 0:
            progress.start_s -= self.step_s
            if progress.start_s <= 0:
                self.apply(ReportJob(job.job, job.fence, "running"), step_ms=0)
        else:
            together = self.description["jobs"]["together"]
            shares = {uuid: together[min(n, len(together)) - 1] / n for uuid, n in sharers.items()}
            speed = sum(self.cards[uuid].speed * shares[uuid] for uuid in job.gpus) or self.description["jobs"]["cpu"]
            done_s = min(progress.left_s, self.step_s * speed)
            progress.left_s -= done_s
            config.work_s += done_s
        if job.config in self.description["jobs"].get("fail", ()) and job.work_type == "selfplay":
            self.apply(FailJob(job.job, job.fence, "user", "its program is broken"), step_ms=0)
        elif progress.left_s <= 0:
            self.apply(self.result(job), step_ms=0)
        elif job.desired is Desired.STOP:
            self._stop(job, 1 - progress.left_s / progress.whole_s)
        else:
            return
        del self.running[job.job]
        if self.state.jobs[job.job].counts.get("games") and job.work_type == "selfplay":
            config.longest_without_s = max(config.longest_without_s, self.elapsed_s - config.last_games_s)
            config.last_games_s = self.elapsed_s

    def _stop(self, job: Job, share: float) -> None:
        """End a job early; selfplay keeps the games that it has played."""
        result = self.result(job)
        games = int(result.counts.get("games", 0) * share) if job.work_type == "selfplay" else 0
        if not games:
            self.apply(FailJob(job.job, job.fence, "stopped", "it kept nothing"), step_ms=0)
            return
        counts = {"games": games, "positions": 20 * games}
        outputs = tuple(replace(output, counts=counts) for output in result.outputs)
        self.apply(replace(result, counts=counts, outputs=outputs, stopped=True), step_ms=0)

    def verdicts_s(self) -> list[float]:
        """Return the seconds from each evaluated model's creation to the end of its first gating match."""
        state = self.state
        found = []
        for model in state.models.values():
            ends = [state.gauntlets[test].finished_at_ms for test in state.index.tests.get(model.digest, ())]
            if any(ends):
                found.append((min(filter(None, ends)) - model.created_at_ms) / 1_000)
        return found

    def busy(self) -> float:
        """Return the fraction of GPU time spent computing."""
        return sum(card.busy_s for card in self.cards.values()) / (self.elapsed_s * max(len(self.cards), 1))

    def starting(self) -> float:
        """Return the fraction of GPU time spent on job startup."""
        return sum(card.starting_s for card in self.cards.values()) / (self.elapsed_s * max(len(self.cards), 1))

    def classes(self) -> dict[str, list[Card]]:
        """Group the GPUs by class name, strongest class first."""
        found: dict[str, list[Card]] = defaultdict(list)
        for card in sorted(self.cards.values(), key=lambda card: (-card.power, card.name)):
            found[card.name].append(card)
        return dict(found)

    def report(self) -> str:
        """Return a human-readable summary of the simulation."""
        totals = self.state.totals
        used = sum(card.busy_s > 0 for card in self.cards.values())
        starved = [key for key, config in self.configs.items() if config.longest_without_s > 3_600]
        verdicts = self.verdicts_s()
        work_s = sum(config.work_s for config in self.configs.values()) or 1
        lines = [
            f"{self.elapsed_s / 3600:.0f} hours, {len(self.cards)} GPUs in {len(self.names)} machines",
            f"busy       {self.busy():.1%} of all GPU time; {used} GPUs had work",
            f"starts     {self.starting():.1%} of all GPU time, in which programs only started",
            f"work       {work_s / 3600:,.0f} hours of the fastest card",
            f"games      {sum(t.games for t in totals.values()):,}",
            f"trainings  {sum(t.training_jobs for t in totals.values())}; waited for a GPU: {_spans(self.waited_s)}",
            f"verdicts   {len(verdicts)}; after the training: {_spans(verdicts)}",
            f"promotions {sum(t.promotions for t in totals.values())}",
            f"starved    {', '.join(starved) or 'none'} (configs that got no games for an hour)",
            "",
            f"{'card':<28}{'GPUs':>5}{'busy':>7}{'selfplay':>10}{'trainings':>11}{'evaluations':>13}",
        ]
        for name, cards in self.classes().items():
            done = [sum(card.work[kind] for card in cards) for kind in ("selfplay", "training", "evaluation")]
            busy = sum(card.busy_s for card in cards) / (self.elapsed_s * len(cards))
            lines.append(f"{name:<28}{len(cards):>5}{busy:>7.0%}{done[0]:>10}{done[1]:>11}{done[2]:>13}")
        lines += [
            "",
            f"{'config':<18}{'weight':>7}{'share':>8}{'games':>9}{'trainings':>11}{'longest without games':>23}",
        ]
        for key, config in self.configs.items():
            row = totals.get(key)
            lines.append(
                f"{key:<18}{config.weight:>7}{config.work_s / work_s:>8.1%}{row.games if row else 0:>9,}"
                f"{row.training_jobs if row else 0:>11}{config.longest_without_s / 60:>19.0f} min"
            )
        return "\n".join(lines)


def _spans(spans_s: list[float]) -> str:
    median, most = (f"{one / 60:.1f} min" for one in (statistics.median(spans_s or [0]), max(spans_s, default=0)))
    return f"half of them at most {median}, all at most {most}"


def _merged(value: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    return value | {k: _merged(value.get(k, {}), v) if isinstance(v, dict) else v for k, v in changes.items()}


def read(path: Path = DEFAULT) -> dict[str, Any]:
    """Read a fleet description."""
    return tomllib.loads(path.read_text())

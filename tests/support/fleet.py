"""An in-process cluster with the real state machine and controllers, and simulated executors."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from ringrift_cluster.config import settings_profiles
from ringrift_cluster.controllers.manager import RUN_WHILE_PAUSED
from ringrift_cluster.controllers.obstacles import find_disabled_controller
from statemachine.accounting.speeds import get_params_with_job_game_count
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.entries import encode_entry
from statemachine.errors import Rejected, Result
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.jobs.results import AUDITED
from statemachine.machine import StateMachine
from statemachine.schema.jobs import Job
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.types import Beat, MatchResult, Output, PeerFacts, Tally
from statemachine.versioned_structs import convert_to_feature_level
from tests.support.extensions import ALL_POLICIES
from tests.support.state_machine import digest_of


def list_due_controllers(earlier_ms: int, now_ms: int) -> list[str]:
    """Return the controllers whose interval in the product's schedule ends between two times."""
    return [
        name
        for name, (_, interval_s) in ALL_POLICIES.items()
        if earlier_ms // (interval_s * 1_000) < now_ms // (interval_s * 1_000)
    ]


class Fleet:
    """`peers` nodes with `slots` slots each. `score` gives a candidate's score against its champion."""

    def __init__(
        self,
        *,
        peers: int = 2,
        slots: int = 1,
        score: Callable[[str], int] = lambda work: 3,
        level: int = SUPPORTED_FEATURE_LEVEL,
        profile: settings_profiles.Profile | None = settings_profiles.Profile.DEMO,
    ) -> None:
        self.machine = StateMachine()
        self.elapsed_ms = 0
        self.score = score
        #: The product's controllers by name. A test may remove or replace some.
        self.policies = {name: policy for name, (policy, _) in ALL_POLICIES.items()}
        self.refused: list[tuple[Command, Result]] = []
        self.names: list[str] = []
        self.apply(RaiseFeatureLevel(level))
        if profile is not None:
            settings = settings_profiles.build_profile_settings(profile).items()
            texts = {name: settings_codec.encode(convert_to_feature_level(value, level)) for name, value in settings}
            self.apply(*(ChangeSetting(name, text, expected_version=0, by="bootstrap") for name, text in texts.items()))
        for n in range(peers):
            self.join(f"node-{n}", PeerFacts(cpu_slots=slots, feature_level=SUPPORTED_FEATURE_LEVEL))

    @property
    def state(self) -> State:
        return self.machine.state

    def apply_encoded(self, commands: list[bytes], step_ms: int = 100) -> list[Result]:
        self.elapsed_ms += step_ms
        return self.machine.apply(self.machine.index + 1, 1, encode_entry(1, self.elapsed_ms, commands))

    def apply(self, *commands: Command, step_ms: int = 100) -> list[Result]:
        return self.apply_encoded([encode_command(c) for c in commands], step_ms)

    def join(self, name: str, facts: PeerFacts) -> None:
        self.names.append(name)
        self.apply(JoinPeer(name, 1, f"boot-{name}", "follower", f"http://{name}", facts))

    def keep_policies(self, *names: str) -> None:
        self.policies = {name: self.policies[name] for name in names}

    def run_policies(self, step_ms: int = 100, names: Iterable[str] | None = None) -> int:
        """Run each controller once, or only the named ones, and return the number of their commands."""
        command_count = 0
        for name in self.policies if names is None else names:
            is_paused = self.state.is_paused and name not in RUN_WHILE_PAUSED
            if name in self.policies and not is_paused and not find_disabled_controller(self.state, name):
                commands = self.policies[name](self.state)
                command_count += len(commands)
                self._propose_decision(name, commands, step_ms)
        return command_count

    def _propose_decision(self, controller: str, commands: list[Command], step_ms: int) -> None:
        results = self.apply(*commands, step_ms=step_ms) if commands else []
        self.refused += [pair for pair in zip(commands, results, strict=True) if isinstance(pair[1], Rejected)]

    def send_heartbeats(self, step_ms: int = 1_000) -> None:
        self.apply(RecordHeartbeats(tuple(Beat(name, 1) for name in self.names)), step_ms=step_ms)

    def list_live_jobs(self) -> list[Job]:
        return [self.state.jobs[j] for name in self.names for j in self.state.index.live_jobs_of(name)]

    def finish_job(self, job: Job) -> list[Result]:
        """Start a job and complete it with a result that suits its work type."""
        return self.apply(ReportJob(job.job, job.fence, "running"), self.result(job))

    def result(self, job: Job) -> CompleteJob:
        spec = self.state.work[job.work].spec
        done = {
            "initial": self._model,
            "training": self._model,
            "selfplay": self._games,
            "evaluation": self._match,
            "audit": self._audit,
            "export": self._export,
        }[spec.work_type]
        return done(job)

    def _model(self, job: Job) -> CompleteJob:
        spec = self.state.work[job.work].spec
        # As with the real programs, weights follow from the seed and the inputs.
        made_of = (job.work, spec.params["seed"], *self.state.work[job.work].reads)
        output = Output("model.pt", digest_of(" ".join(made_of)), 1_000, "model")
        return CompleteJob(job.job, job.fence, counts={"steps": 10, "samples": 100}, outputs=(output,))

    def _games(self, job: Job) -> CompleteJob:
        games = int(get_params_with_job_game_count(self.state.work[job.work], job)["games"])
        counts = {"games": games, "positions": 20 * games}
        output = Output("games.npz", digest_of(job.job), 100 * games, "games", counts)
        draws, wins = games // 10, games // 2
        outcomes = {"moves": 22 * games, "draws": draws, "wins_seat_1": wins, "wins_seat_2": games - draws - wins}
        return CompleteJob(job.job, job.fence, counts=counts | outcomes, outputs=(output,))

    def _export(self, job: Job) -> CompleteJob:
        """Make a data set that is as large as the games that it reads."""
        size_bytes = sum(self.state.artifacts[digest].size_bytes for digest in self.state.work[job.work].reads)
        return CompleteJob(job.job, job.fence, outputs=(Output("data.npz", digest_of(job.job), size_bytes, "dataset"),))

    def _match(self, job: Job) -> CompleteJob:
        spec = self.state.work[job.work].spec
        groups = int(spec.params["groups"])
        players = self.state.configs()[self.state.index.root_config(spec.config)].players
        size = 2 if players == 2 else 2 * players
        won = min(self.score(job.work) * groups * size // 4, groups * size)
        histogram = [0] * (2 * size + 1)
        half_points = 2 * won
        for group in range(groups):
            share = half_points * (group + 1) // groups - half_points * group // groups
            histogram[share] += 1
        tally = Tally(seats_a=1, seats_b=players - 1, wins_a=won, wins_b=groups * size - won, draws=0)
        match = MatchResult(spec.params["participant_a"], spec.params["participant_b"], (tally,), tuple(histogram))
        return CompleteJob(job.job, job.fence, counts={"games": groups * size, "groups": groups}, match=match)

    def _audit(self, job: Job) -> CompleteJob:
        """A healthy node repeats the result of the audited match."""
        audited_match = self.state.matches[self.state.work[job.work].spec.params[AUDITED]]
        return replace(self._match(job), match=audited_match.result)

    def run_round(self) -> None:
        """Run the controllers, then finish all assigned jobs."""
        self.run_policies()
        for job in self.list_live_jobs():
            if job.actual in ("pending", "starting", "running"):
                self.finish_job(job)
        self.send_heartbeats()

"""What users do to a running cluster. Many of their commands come late, when the cluster has moved on."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.failed_work import find_failed_work
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.artifacts import AddGames, QueueGames, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.jobs import StopJob
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import KeepModel, RollbackModel
from statemachine.commands.peers import DrainGpu, DrainPeer
from statemachine.commands.plans import OneSidedSprt, StartPlan2
from statemachine.commands.populations import StartPopulation
from statemachine.commands.work import AddWork, CancelWork, DismissFailures, RetryWork, RunCommand
from statemachine.schema.work import OPEN_WORK, URGENT_COMMAND_PRIORITY
from statemachine.settings import Machine
from statemachine.types import Format, Needs
from tests.simulation.cluster.cloud import OFFERED_GIB
from tests.simulation.cluster.programs import Programs
from tests.simulation.cluster.scenario import CONFIGS, WINDOW_GAMES
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.units import GIB, HOUR_MS, MINUTE_MS, SECRET_MARK
from tests.simulation.cluster.world import World
from tests.support.state_machine import change_setting, digest_of

QUEUED_FILES = 4
REASON = "a user asked for it"
#: More GPU memory than any machine has or any provider offers.
MISTYPED_VRAM_BYTES = 400 * GIB


class Users:
    def __init__(self, world: World, storage: Storage, programs: Programs) -> None:
        self._world = world
        self._rng = world.rng
        self._storage = storage
        self._programs = programs
        #: Whether the commands that were planned for later are still sent.
        self.is_active = True
        #: Each action with the average number of minutes between two of its occurrences.
        self._actions = (
            (self._drain_node, 120),
            (self._drain_gpu, 300),
            (self._cancel_and_retry_item, 60),
            (self._dismiss_failures, 120),
            (self._stop_job, 60),
            (self._submit_item, 90),
            (self._run_command, 45),
            (self.import_games, 240),
            (self._remove_files, 90),
            (self._start_branch, 180),
            (self._start_population, 1_200),
            (self._start_test, 120),
            (self._void_matches_of_node, 180),
            (self._roll_back_champion, 300),
            (self._pin_champion, 600),
            (self._change_price, 300),
            (self._disable_autoscaler, 600),
            (self._mistype_training_needs, 500),
        )

    def act_at_random(self) -> None:
        for act, mean_minutes in self._actions:
            if self._world.is_due_at_random(mean_minutes):
                act()

    def _send(self, command: Command) -> None:
        if self.is_active:
            self._world.request(command)

    def _send_later(self, minutes: float, command: Command) -> None:
        self._world.schedule(minutes, partial(self._send, command))

    def _choose_permanent_node(self) -> str:
        machines = self._world.machines.items()
        return self._rng.choice([name for name, machine in machines if machine.is_permanent and name != "voter"])

    def _drain_node(self) -> None:
        name = self._rng.choice([name for name, machine in self._world.machines.items() if machine.is_permanent])
        self._send(DrainPeer(name, True, REASON, self._rng.choice((0, MINUTE_MS))))
        self._send_later(self._rng.uniform(5, 40), DrainPeer(name, False))

    def _disable_autoscaler(self) -> None:
        if self.is_active and self._world.state.autoscaling.enabled:
            self._world.record_event("disabled autoscaler", "")
            self._set_autoscaling(enabled=False)
            self._world.schedule(self._rng.uniform(10, 90), partial(self._set_autoscaling, enabled=True))

    def _set_autoscaling(self, *, enabled: bool) -> None:
        self._world.request(change_setting("autoscaling", replace(self._world.state.autoscaling, enabled=enabled)))

    def _drain_gpu(self) -> None:
        self._send(DrainGpu("gpu-1", "gpu-1-gpu0", True, REASON, 20 * MINUTE_MS))

    def _cancel_and_retry_item(self) -> None:
        items = [item for item in self._world.state.work.values() if item.status in OPEN_WORK]
        trainings = [item for item in items if item.spec.work_type == "training"]
        if candidates := self._rng.choice((items, trainings)):
            name = self._rng.choice(candidates).work
            self._send(CancelWork(name, REASON))
            if self._rng.random() < 0.5:
                self._send_later(self._rng.choice((0, 15)), RetryWork(name))
            else:
                self._world.schedule(self._rng.uniform(60, 170), partial(self._retry_late, name))

    def _retry_late(self, name: str) -> None:
        """Retry an item after the pipeline has moved on, as soon as no other item has its unique name."""
        item = self._world.state.work.get(name)
        if item is not None and item.spec.unique in self._world.state.index.unique:
            self._world.schedule(0.5, partial(self._retry_late, name))
        else:
            self._send(RetryWork(name))

    def _dismiss_failures(self) -> None:
        """Dismiss alerts without fixing their cause, which must not hide a stalled config for long."""
        if alerts := group_into_alerts(find_failed_work(self._world.state)):
            alert = self._rng.choice(alerts)
            selections = (DismissFailures(alert.work), DismissFailures(config=alert.config), DismissFailures())
            self._send(self._rng.choice(selections))

    def _stop_job(self) -> None:
        state = self._world.state
        jobs = [state.jobs[name] for names in state.index.live_jobs.values() for name in names]
        trainings = [job for job in jobs if job.work_type == "training"]
        if candidates := self._rng.choice((jobs, trainings)):
            job = self._rng.choice(candidates)
            self._send(StopJob(job.job, job.fence, REASON))

    def _submit_item(self) -> None:
        """Submit a gang, or an item that needs a GPU that only the provider offers."""
        gang = Needs(nodes=self._rng.choice((2, 3)), gpus=self._rng.randrange(2))
        large_gpu = Needs(gpus=1, vram_bytes=(OFFERED_GIB - 1) * GIB)
        needs = self._rng.choice((gang, large_gpu))
        name = f"report-{self._world.next_serial()}"
        self._send(AddWork(name, "report", template="run", needs=needs, ttl_ms=3 * HOUR_MS))

    def _run_command(self) -> None:
        """Run a command or a batch, and sometimes stop the first job, as a preemption would."""
        serial = self._world.next_serial()
        name = f"run-{serial}"
        priority = URGENT_COMMAND_PRIORITY if serial % 2 else 50
        self._send(RunCommand(name, ("true",), HOUR_MS, {"KEY": f"{SECRET_MARK}-{serial}"}, priority=priority))
        if name in self._world.state.work and serial % 2:
            self._send(AddWork(f"report-after-{name}", "report", template="run", depends_on=(name,)))
        if serial % 3 == 0:
            for number in range(3):
                self._send(RunCommand(f"{name}-{number}", ("true",), HOUR_MS, priority=URGENT_COMMAND_PRIORITY))
        if self._rng.random() < 0.3:
            self._world.schedule(3, partial(self._stop_job_of_item, name))

    def _stop_job_of_item(self, name: str) -> None:
        item = self._world.state.work.get(name)
        if item is not None and (job := self._world.state.jobs.get(item.job)):
            self._send(StopJob(job.job, job.fence, REASON))

    def import_games(self) -> None:
        """Add one file for a user's trainer, or queue several files as for the built-in trainer."""
        serial = self._world.next_serial()
        command, file_count = (QueueGames, QUEUED_FILES) if serial % 2 else (AddGames, 1)
        digests = [digest_of(f"import {serial} {number}") for number in range(file_count)]
        self._storage.store(self._world.machines["voter"], digests)
        games, key = self._rng.choice((50, 4 * WINDOW_GAMES)), self._rng.choice(CONFIGS)
        if command is QueueGames and self._programs.get_trainer(key).runs_out_of_memory(games):
            games = 50  # Training must read each queued file whole, which the built-in trainer always can.
        for digest in digests:
            self._send(command(digest, 1_000, key, "voter", games))

    def _remove_files(self) -> None:
        """Remove a game file. If the champion is named too, the command is refused after its first deletion."""
        state, key = self._world.state, self._rng.choice(CONFIGS)
        files = [file[1] for file in state.index.games.get(key, ())]
        if files and key in state.index.champions:
            game_file = self._rng.choice(files)
            digests = self._rng.choice(((game_file,), (game_file, state.index.champions[key])))
            self._send(RemoveArtifacts(REASON, digests))

    def _start_branch(self) -> None:
        parent, group = self._rng.choice(CONFIGS), f"b{self._world.next_serial()}"
        spec = BranchSpec(f"{parent}.{group}", parent, group, machine_ms=3 * HOUR_MS, anew=self._rng.random() < 0.2)
        if self._rng.random() < 0.5:
            spec = replace(spec, changes={"training.window_games": str(WINDOW_GAMES // 6)})
        self._send(StartBranches((spec,)))
        minutes = self._rng.uniform(30, 180)
        if self._rng.random() < 0.6:
            self._send_later(minutes, TakeOverBranch(spec.branch, REASON))
            self._send_later(minutes + self._rng.uniform(1, 240), TakeBackBranch(spec.branch, REASON))
        else:
            self._send_later(minutes, EndBranch(spec.branch, "cancelled", REASON))
        self._world.schedule(minutes - 2, partial(self._start_test, spec.branch))

    def _start_population(self) -> None:
        parent, group = self._rng.choice(CONFIGS), f"p{self._world.next_serial()}"
        rate = "training.stage.params.lr"
        members = tuple(
            BranchSpec(f"{parent}.{group}-{number}", parent, group, {rate: f'"0.{number}"'}, shares_games=True)
            for number in (1, 2)
        )
        self._send(StartPopulation(members, {rate: "0.1..0.9"}, 6 * HOUR_MS, 1))

    def _start_test(self, config: str = "") -> None:
        config = config or self._rng.choice(CONFIGS)
        champions = queries.champion_history(self._world.state, config.partition(".")[0])[:2]
        if len(champions) == 2:
            players = tuple(f"{digest}@policy-only" for digest in champions)
            name = f"test-{self._world.next_serial()}"
            self._send(StartPlan2(name, config, Format.SEQUENTIAL, players, 600, sprt=OneSidedSprt(0, 40_000)))

    def end_branches(self) -> None:
        for branch in list(self._world.state.branches.values()):
            if not branch.finished_at_ms and not branch.growth:
                self._send(EndBranch(branch.branch, "cancelled", REASON))

    def _void_matches_of_node(self) -> None:
        """Void the recent matches, or all matches, of a node that has played lately. The node may be healthy."""
        state = self._world.state
        if recent_matches := [match for match in state.matches.values() if match.peer][-10:]:
            node = self._rng.choice(recent_matches).peer
            period_ms = self._rng.choice((30 * MINUTE_MS, 2 * HOUR_MS, state.now_ms))
            self._send(VoidNodeMatches(node, REASON, max(state.now_ms - period_ms, 0)))

    def _roll_back_champion(self) -> None:
        key = self._rng.choice(CONFIGS)
        champions = queries.champion_history(self._world.state, key)
        if len(champions) > 1:
            command = RollbackModel(key, self._rng.choice(champions[1:4]), champions[0], REASON)
            self._send_later(self._rng.choice((0, 0, 30)), command)

    def _pin_champion(self) -> None:
        if champion := queries.champion_digest(self._world.state, self._rng.choice(CONFIGS)):
            self._send(KeepModel(champion, True))

    def _mistype_training_needs(self) -> None:
        self._world.record_event("mistyped needs")
        self._set_training_vram(self._rng.choice(CONFIGS), MISTYPED_VRAM_BYTES)

    def correct_training_needs(self) -> None:
        """Correct every mistyped requirement, including one that a restore or a branch has brought back."""
        for key in CONFIGS:
            self._set_training_vram(key, 0)

    def _set_training_vram(self, key: str, size_bytes: int) -> None:
        config = self._world.state.stored_configs[key]
        needs = self._world.state.resource_needs(config.training.stage)
        if needs.vram_bytes != size_bytes:
            stage = replace(config.training.stage, needs=replace(needs, vram_bytes=size_bytes))
            changed_config = replace(config, training=replace(config.training, stage=stage))
            self._world.cluster.apply(change_setting(f"config/{key}", changed_config))

    def _change_price(self) -> None:
        self._send(
            change_setting(f"machine/{self._choose_permanent_node()}", Machine(cents=self._rng.randrange(10, 200)))
        )

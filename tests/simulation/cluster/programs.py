"""The programs that jobs run: their durations, their results, and the training behind each file that they write."""

from __future__ import annotations

import math
from collections import Counter

from msgspec.structs import replace

from executors.results.stopped_matches import is_match
from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands.jobs import CompleteJob
from statemachine.feature_levels import REAL_TIME_COSTS
from statemachine.schema.artifacts import RECORDS, TRAINING_STATE, Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.types import MatchResult, Output, Tally
from statemachine.work import chains
from statemachine.work.gang_members import list_gang_members
from tests.simulation.cluster.machines import Defect, GameDefect
from tests.simulation.cluster.strengths import BASELINE_ELO, LearningCurve, Weights, compute_expected_score
from tests.simulation.cluster.trainers import POSITIONS_PER_GAME, USUAL_MINUTES, Trainer, count_usual_steps
from tests.simulation.cluster.units import MIB, MINUTE_MS
from tests.simulation.cluster.world import SMALL_FILE_BYTES, World
from tests.support.state_machine import digest_of

#: The stages before and after training.
SHUFFLE, PACK = "shuffle", "pack"
#: The stages that can have a bug with which they fail on every node.
BREAKABLE_STAGES = (SHUFFLE, "training", PACK)
#: A config whose network is too small, in the seeds that have it. Its training keeps no state.
GROWING_CONFIG = "tiny_2p"
DURATION_MINUTES = {"selfplay": 4, "evaluation": 2, "report": 6, "command": 6}
#: The games or groups for which those durations hold, and the part of them that is start-up.
USUAL_SIZES, START_SHARE = {"selfplay": 50, "evaluation": 20}, 0.05
#: The search depth for which the duration of self-play holds.
USUAL_DEPTH = 8
#: The sizes of the kinds of outputs that take time on a slow link.
OUTPUT_BYTES = {"model": 32 * MIB, "rows": 64 * MIB, TRAINING_STATE: 256 * MIB}
#: How much faster than the fastest sound machine with its GPU model a machine plays worthless games.
DEFECT_SPEEDUP = 50
#: The advantage that a biased node gives the weaker player, whatever the real difference is.
BIASED_ELO = 500
#: The shares of a job's games in which a player crashes on the bad node. The cluster treats a majority differently.
CRASH_CHANCES = (0.4, 0.9)
START_ERROR = "a shared library is missing"
MEMORY_ERROR = "the job does not fit into memory"
#: The parameter that tells the oracle that a user has added an item. The product ignores it.
USER_MARK = "sent_by_user"


class Programs:
    def __init__(self, world: World) -> None:
        self._world = world
        self.weights: dict[str, Weights] = {}
        #: The number of training jobs behind each training state.
        self.training_counts: dict[str, int] = {"": 0}
        self.curve = LearningCurve()
        #: The training program of each config, which its branches run too.
        self.trainers: dict[str, Trainer] = {}
        #: The deepest search that fits into memory.
        self.max_depth = math.inf

    def get_trainer(self, key: str) -> Trainer:
        return self.trainers.get(self._world.state.index.root_config(key), Trainer())

    def draw_duration_ms(self, job: Job) -> int:
        return int(self._compute_minutes(job) * MINUTE_MS * self._world.rng.uniform(0.9, 1.1))

    def _compute_minutes(self, job: Job) -> float:
        state = self._world.state
        work, config = state.work[job.work], state.config(job.config)
        if job.work_type == "training":
            return USUAL_MINUTES if is_from_user(work) else self._compute_training_minutes(job, work)
        minutes = DURATION_MINUTES.get(job.work_type, 1)
        if job.work_type not in USUAL_SIZES or is_from_user(work):
            return minutes
        size = usual_size = USUAL_SIZES[job.work_type]
        if config is not None and config.training.is_independent:
            size = job.games or int(work.spec.params.get("groups", usual_size))
        machine = self._world.machines[job.peer]
        speed = machine.speed * (USUAL_DEPTH / read_depth(work))
        if machine.game_defect and job.work_type == "selfplay":
            minutes /= DEFECT_SPEEDUP
            speed *= max(other.speed_factor for other in self._world.machines.values()) / machine.speed_factor
        return minutes * (START_SHARE + (1 - START_SHARE) * size / usual_size / speed)

    def _compute_training_minutes(self, job: Job, work: Work) -> float:
        members = (job, *list_gang_members(self._world.state.jobs, job))
        machines = filter(None, (self._world.machines.get(member.peer) for member in members))
        # A trainer prepares its batches on the CPU, so it depends less on the GPU than self-play does.
        speed = math.sqrt(min(machine.speed for machine in machines))
        steps = count_usual_steps(work.spec.params)
        return self.get_trainer(job.config).compute_minutes(self.count_window_games(work), steps) / speed

    def _list_window(self, training: Work) -> list[Artifact]:
        """Return the game files of a training item or of the stages before it, oldest first."""
        state = self._world.state
        digests = (digest for item in list_training_and_preprocessing_items(state, training) for digest in item.reads)
        files = filter(None, map(state.artifacts.get, digests))
        return sorted((file for file in files if file.kind == "games"), key=lambda file: file.seq)

    def count_window_games(self, training: Work) -> int:
        return sum(file.counts.get("games", 0) for file in self._list_window(training))

    def list_played_files(self, training: Work) -> list[Artifact]:
        """Return the window without the imported files."""
        return [file for file in self._list_window(training) if file.digest in self._world.file_sizes]

    def runs_out_of_memory(self, job: Job) -> bool:
        """Only an automatic size can be too large. A user who fixes the window chooses a size that fits."""
        state = self._world.state
        work, config = state.work[job.work], state.config(job.config)
        if job.work_type == "selfplay":
            return read_depth(work) > self.max_depth
        if job.work_type != "training" or is_from_user(work):
            return False
        if config is None or not config.training.is_automatic("window_games"):
            return False
        return self.get_trainer(job.config).runs_out_of_memory(self.count_window_games(work))

    def lacks_arguments(self, work: Work) -> bool:
        """Return whether a user has omitted something that the item's program needs."""
        spec = work.spec
        if not is_from_user(work):
            return False
        if spec.work_type == "selfplay":
            return not spec.params.get("games", "").isdecimal()
        if spec.work_type == "evaluation":
            return not {"participant_a", "participant_b", "groups"} <= spec.params.keys()
        return spec.work_type == "training" and not find_input(work, "init")

    def build_result(self, job: Job, work: Work) -> CompleteJob:
        """Return the report of a program that ran to its end."""
        if job.rank or work.command:
            return CompleteJob(job.job, job.fence)
        if job.work_type == "selfplay":
            return self._play_games(job, share=1.0)
        if job.work_type == "evaluation":
            return self._play_match(job, work)
        is_reproduced_pack = bool(work.reproduces) and chains.TRAINING_ITEM in work.spec.params
        if job.work_type == "training" or (work.reproduces and find_input(work, "init")):
            return self._train(job, work)
        if job.work_type in ("initial", PACK) or is_reproduced_pack:
            model = _build_output(job, "model")
            untrained = Weights(channels=int(work.spec.params.get("channels", 0)))
            self.weights[model.digest] = self.weights.get(find_input(work, "data"), untrained)
            return CompleteJob(job.job, job.fence, outputs=(model,))
        return CompleteJob(job.job, job.fence, outputs=(_build_output(job, "rows"),))

    def has_output(self, job: Job, work: Work, share: float) -> bool:
        """Return whether a program has written games or a model after `share` of its work."""
        is_single_writer = job.work_type in ("selfplay", "training") and not job.gang
        # An agent judges any item with the parameters of a match by the rules for matches.
        return is_single_writer and not is_match(work.spec) and share >= 0.3 and not self.lacks_arguments(work)

    def build_partial_result(self, job: Job, work: Work, share: float) -> CompleteJob:
        """Return the report of a program that was stopped after `share` of its work."""
        if job.work_type == "selfplay":
            return replace(self._play_games(job, share), stopped=True)
        # An agent does not store the state of a stopped program, which may be half written.
        model = _build_output(job, "model")
        self.weights[model.digest] = self._draw_trained_weights(work, find_input(work, "state"))
        metrics = self.get_trainer(job.config).build_metrics(self.count_window_games(work))
        return CompleteJob(job.job, job.fence, metrics=metrics, outputs=(model,), stopped=True)

    def _play_games(self, job: Job, share: float) -> CompleteJob:
        games = int(self._world.cluster.result(job).counts["games"] * share)
        counts = {"games": max(games, 1)}
        output = _build_output(job, "games", counts)
        # The jobs in the scripted history of an old cluster have no process.
        process = self._world.machines[job.peer].processes.get(job.job)
        moves = counts["games"] * (1 if process and process.game_defect is GameDefect.ONE_MOVE else POSITIONS_PER_GAME)
        run_ms = int(process.total_ms * share) if process and self._world.state.cluster.supports(REAL_TIME_COSTS) else 0
        return CompleteJob(job.job, job.fence, counts=counts | {"moves": moves}, outputs=(output,), run_ms=run_ms)

    def _train(self, job: Job, work: Work) -> CompleteJob:
        model, state = _build_output(job, "model"), _build_output(job, TRAINING_STATE)
        trainer, window_games = self.get_trainer(job.config), self.count_window_games(work)
        metrics = trainer.build_metrics(window_games)
        if trainer.reports_step_time and not is_from_user(work):
            step_share = trainer.compute_step_share(window_games, count_usual_steps(work.spec.params))
            duration_ms = self._world.machines[job.peer].processes[job.job].total_ms
            metrics["total_step_seconds"] = str(round(step_share * duration_ms / 1_000))
        if work.spec.template != "train":
            self.weights[model.digest] = self._draw_trained_weights(work, state="")
            return CompleteJob(job.job, job.fence, metrics=metrics, outputs=(model,))
        self.weights[model.digest] = self._draw_trained_weights(work, state.digest)
        self.training_counts[state.digest] = self.training_counts[find_input(work, "state")] + 1
        return CompleteJob(job.job, job.fence, metrics=metrics, outputs=(model, state))

    def _draw_trained_weights(self, work: Work, state: str) -> Weights:
        parent = find_input(work, "init")
        return self.curve.draw_trained_weights(self._world.rng, parent, self.weights[parent], state)

    def _play_match(self, job: Job, work: Work) -> CompleteJob:
        params, rng = work.spec.params, self._world.rng
        first, second, pairs = params["participant_a"], params["participant_b"], int(params["groups"])
        defect = self._world.machines[job.peer].defect
        elo = self.compute_elo_difference(first, second)
        is_first_stronger = elo > 0
        if defect is Defect.BIASED:
            elo = -BIASED_ELO if is_first_stronger else BIASED_ELO
        crash_chance = rng.choice(CRASH_CHANCES) if defect is Defect.CRASHES else 0
        counts = {"games": 2 * pairs, "crashes_a": 0, "crashes_b": 0}

        def play_game() -> bool:
            """Return whether the first player wins."""
            if rng.random() < crash_chance:
                counts["crashes_a" if is_first_stronger else "crashes_b"] += 1
                return not is_first_stronger
            return rng.random() < compute_expected_score(elo)

        pairs_by_wins = Counter(play_game() + play_game() for _ in range(pairs))
        wins = pairs_by_wins[1] + 2 * pairs_by_wins[2]
        histogram = (pairs_by_wins[0], 0, pairs_by_wins[1], 0, pairs_by_wins[2])
        match = MatchResult(first, second, (Tally(1, 1, wins, 2 * pairs - wins, 0),), histogram)
        records = _build_output(job, RECORDS, {"games": 2 * pairs})
        return CompleteJob(job.job, job.fence, counts, match=match, outputs=(records,))

    def compute_elo_difference(self, first: str, second: str) -> int:
        """Return the real advantage of the first player."""
        return self._player_elo(first) - self._player_elo(second)

    def _player_elo(self, player: str) -> int:
        return self.weights.get(player.partition("@")[0], Weights(BASELINE_ELO)).elo


def is_from_user(work: Work) -> bool:
    return USER_MARK in work.spec.params or bool(work.reproduces)


def read_depth(work: Work) -> int:
    return int(work.spec.params.get("simulations", USUAL_DEPTH))


def find_input(work: Work, name: str) -> str:
    """Return the digest of a work item's input, or an empty string if it has no input of that name."""
    return next((file.digest for file in work.spec.inputs if file.name == name), "")


def _build_output(job: Job, kind: str, counts: dict[str, int] | None = None) -> Output:
    size_bytes = OUTPUT_BYTES.get(kind, SMALL_FILE_BYTES)
    return Output(kind, digest_of(f"{job.job} {job.fence} {kind}"), size_bytes, kind, counts or {})

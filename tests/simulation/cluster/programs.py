"""The programs that jobs run: their durations, their results, and the training behind each file that they write."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from msgspec.structs import replace

from statemachine.commands.jobs import CompleteJob
from statemachine.schema.artifacts import RECORDS, TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.types import MatchResult, Output, Tally
from statemachine.work import chains
from tests.simulation.cluster.machines import Defect
from tests.simulation.cluster.units import MIB, MINUTE_MS
from tests.simulation.cluster.world import SMALL_FILE_BYTES, World
from tests.support.state_machine import digest_of

#: The stages before and after training.
SHUFFLE, PACK = "shuffle", "pack"
#: A config whose network is too small, in the seeds that have it. Its training keeps no state.
GROWING_CONFIG = "tiny_2p"
DURATION_MINUTES = {"training": 12, "selfplay": 4, "evaluation": 2, "report": 6, "command": 6}
#: The games, groups or new games for which those durations hold, and the part of them that is start-up.
USUAL_SIZES, START_SHARE = {"selfplay": 50, "evaluation": 20, "training": 600}, 0.05
MAX_TRAINING_FACTOR = 2
#: The sizes of the kinds of outputs that take time on a slow link.
OUTPUT_BYTES = {"model": 32 * MIB, "rows": 64 * MIB, TRAINING_STATE: 256 * MIB}
#: The Elo that a training job adds. Most gains are too small for a promotion.
ELO_GAINS = (-60, 0, 0, 150)
ELO_GAINS_WITH_COLLAPSES = (*ELO_GAINS, *ELO_GAINS, -300)
BASELINE_ELO = -400
#: The best rating of a network that can grow, and how far a training job stays below it.
ELO_PER_CHANNEL = 20
ELO_SHORTFALLS = (0, 0, 400)
#: The advantage that a biased node gives the weaker player, whatever the real difference is.
BIASED_ELO = 500
#: The shares of a job's games in which a player crashes on the bad node. The cluster treats a majority differently.
CRASH_CHANCES = (0.4, 0.9)
START_ERROR = "a shared library is missing"
#: The parameter that tells the oracle that a user has added an item. The product ignores it.
USER_MARK = "sent_by_user"


@dataclass(frozen=True, slots=True)
class Weights:
    """The truth about a model, which the cluster cannot see."""

    elo: int = 0
    #: The training state that belongs to these weights, or empty if there is none.
    state: str = ""
    #: The width of a network that can grow, or 0 for any other network.
    channels: int = 0
    #: The model from which training started.
    parent: str = ""


class Programs:
    def __init__(self, world: World) -> None:
        self._world = world
        self.weights: dict[str, Weights] = {}
        #: The number of training jobs behind each training state.
        self.training_counts: dict[str, int] = {"": 0}
        # A directed scenario replaces these values to decide which models win.
        self.elo_gains: tuple[int, ...] = ELO_GAINS
        self.elo_per_channel = ELO_PER_CHANNEL
        self.elo_shortfalls: tuple[int, ...] = ELO_SHORTFALLS

    def draw_duration_ms(self, job: Job) -> int:
        minutes = DURATION_MINUTES.get(job.work_type, 1) * self._compute_relative_size(job)
        return int(minutes * MINUTE_MS * self._world.rng.uniform(0.9, 1.1))

    def _compute_relative_size(self, job: Job) -> float:
        """Return the factor by which a job with an automatic size takes longer than usual."""
        state = self._world.state
        work, config = state.work[job.work], state.config(job.config)
        if config is None or not config.training.is_independent or is_from_user(work):
            return 1
        if job.work_type == "training":
            size = int(work.spec.params["games_seen"]) - state.totals[job.config].games_at_training
        else:
            size = job.games or int(work.spec.params.get("groups", 0))
        if not size or job.work_type not in USUAL_SIZES:
            return 1
        factor = START_SHARE + (1 - START_SHARE) * max(size, 0) / USUAL_SIZES[job.work_type]
        return min(factor, MAX_TRAINING_FACTOR) if job.work_type == "training" else factor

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

    def build_partial_result(self, job: Job, work: Work, share: float) -> CompleteJob | None:
        """Return the report of a program that was stopped after `share` of its work, or None if it kept nothing."""
        if job.gang or share < 0.3 or self.lacks_arguments(work):
            return None
        if job.work_type == "selfplay":
            return replace(self._play_games(job, share), stopped=True)
        if job.work_type != "training":
            return None
        # An agent does not store the state of a stopped program, which may be half written.
        model = _build_output(job, "model")
        self.weights[model.digest] = self._draw_trained_weights(work, find_input(work, "state"))
        return CompleteJob(job.job, job.fence, outputs=(model,), stopped=True)

    def _play_games(self, job: Job, share: float) -> CompleteJob:
        games = int(self._world.cluster.result(job).counts["games"] * share)
        counts = {"games": max(games, 1)}
        output = _build_output(job, "games", counts)
        return CompleteJob(job.job, job.fence, counts=counts | {"moves": 20 * counts["games"]}, outputs=(output,))

    def _train(self, job: Job, work: Work) -> CompleteJob:
        model, state = _build_output(job, "model"), _build_output(job, TRAINING_STATE)
        if work.spec.template != "train":
            self.weights[model.digest] = self._draw_trained_weights(work, state="")
            return CompleteJob(job.job, job.fence, outputs=(model,))
        self.weights[model.digest] = self._draw_trained_weights(work, state.digest)
        self.training_counts[state.digest] = self.training_counts[find_input(work, "state")] + 1
        return CompleteJob(job.job, job.fence, outputs=(model, state))

    def _draw_trained_weights(self, work: Work, state: str) -> Weights:
        parent, rng = find_input(work, "init"), self._world.rng
        initial = self.weights[parent]
        if initial.channels:
            best_elo = self.elo_per_channel * initial.channels
            return Weights(best_elo - rng.choice(self.elo_shortfalls), state, initial.channels, parent)
        return Weights(initial.elo + rng.choice(self.elo_gains), state, parent=parent)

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


def compute_expected_score(elo: float) -> float:
    return 1 / (1 + 10 ** (-elo / 400))


def is_from_user(work: Work) -> bool:
    return USER_MARK in work.spec.params or bool(work.reproduces)


def find_input(work: Work, name: str) -> str:
    """Return the digest of a work item's input, or an empty string if it has no input of that name."""
    return next((file.digest for file in work.spec.inputs if file.name == name), "")


def _build_output(job: Job, kind: str, counts: dict[str, int] | None = None) -> Output:
    size_bytes = OUTPUT_BYTES.get(kind, SMALL_FILE_BYTES)
    return Output(kind, digest_of(f"{job.job} {job.fence} {kind}"), size_bytes, kind, counts or {})

"""What the programs of a project can do and how fast they are: they are tried, whatever its file says."""

from __future__ import annotations

import filecmp
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from executors.agent.interactive.trial import Trial, TrialError
from executors.machine.cgroups import usable_cores
from executors.types import Report
from ringrift_cluster.projects.manifest import Project, ProjectStage
from ringrift_cluster.projects.sizing import ProgramSpeed, choose
from ringrift_cluster.projects.stage_trials import StageResult, TrialObserver, file_of, inputs_of, params_of
from statemachine.evaluation.samples import sample_of
from statemachine.settings.game_configs import GameConfig

#: a player that no program knows: one that plays it takes any word for a player
NOBODY = "nobody-has-this-name"
#: a run shows the speed of a program when it is so much longer than the smallest one; longer ones are not repeated
ENOUGH_S, LONG_S = 3.0, 30.0
#: games of one run
MOST_GAMES = 5_000
#: standard errors between what equal players took and what their seats are worth, before the seats are not believed
UNLIKELY = 3.5


class Abilities(Struct, frozen=True):
    """What was found."""

    #: stages that worked once, with which the loop could not go on
    failed: tuple[StageResult, ...] = ()
    #: by stage
    speeds: dict[str, ProgramSpeed] = {}
    baselines: tuple[str, ...] = ()
    #: whether the results fit the seats that the template names
    seats_fit: bool = True
    #: games that a selfplay job plays, whatever number it is given; 0: as many as it is told to
    fixed_games: int = 0
    #: sentences for people
    notes: tuple[str, ...] = ()


class _RunError(Exception):
    """Why a program did not do what it was to do."""


class AbilityTrials:
    """Tries the programs of a project on the files that its first trials made."""

    def __init__(
        self,
        project: Project,
        key: str,
        stages: Sequence[StageResult],
        place: Path,
        *,
        interrupted: Callable[[], bool],
        observer: TrialObserver,
    ) -> None:
        self._project = project
        self._key = key
        self._small = {stage.stage: stage for stage in stages}
        self._made = {stage.stage: Path(stage.file) for stage in stages}
        self._place = place
        self._interrupted = interrupted
        self._observer = observer
        self._runs = 0

    def find(self, baselines: Sequence[str]) -> Abilities:
        """What the programs can do; these baselines are tried."""
        with ThreadPoolExecutor(2 if usable_cores() > 1 else 1) as pool:
            playing, matches = pool.submit(self._playing), pool.submit(self._matches, baselines)
            found, more = playing.result(), matches.result()
        return replace(
            more,
            failed=found.failed + more.failed,
            speeds=found.speeds | more.speeds,
            fixed_games=found.fixed_games,
            notes=found.notes + more.notes,
        )

    def _playing(self) -> Abilities:
        """How fast selfplay and training are, and whether the model of a training plays."""
        small, made = self._small["selfplay"], {**self._made, "initial": self._made["training"]}
        few = small.counts["games"]

        fixed = 0

        def play(games: int) -> tuple[int, float]:
            nonlocal fixed
            stage = self._stage("selfplay")
            report, out = self._run(
                stage, {"games": str(games)}, inputs_of(stage, self._project, made), f"{games} games"
            )
            made["selfplay"] = file_of(stage, report, out)
            played = report.counts["games"]
            fixed = played if few == played < games else 0
            return played, report.seconds

        try:
            speed, games = measure(play, few, small.seconds)
        except _RunError as error:
            return self._failed("selfplay", error)
        notes = [f"selfplay plays {fixed} games, whatever number it is given"] if fixed else []
        if self._plays_the_same():
            notes.append(
                "selfplay makes the same file in each job, which teaches nothing new: give its command {seed}, which "
                "differs from job to job, and have the program play by it"
            )
        speeds = {"selfplay": speed, "training": self._training(made, few, games)}
        return Abilities(speeds=speeds, fixed_games=fixed, notes=tuple(notes))

    def _plays_the_same(self) -> bool:
        """Whether another run of the smallest selfplay, which has another seed, makes the same bytes."""
        stage = self._stage("selfplay")
        try:
            report, out = self._run(stage, {}, inputs_of(stage, self._project, self._made), "another seed")
        except _RunError:
            return False  # it has worked several times
        made = file_of(stage, report, out)
        return made.is_file() and filecmp.cmp(made, self._made["selfplay"], shallow=False)

    def _training(self, made: dict[str, Path], few: int, games: int) -> ProgramSpeed:
        """How fast the steps before a training and the training are together, from two sizes of it."""
        names = [stage.name for stage in self._project.stages]
        chain = self._project.stages[names.index("selfplay") + 1 : names.index("evaluation")]
        before_s = sum(self._small[stage.name].seconds for stage in chain)
        if games == few or before_s > LONG_S:
            return ProgramSpeed(before_s, 0.0)
        seconds = 0.0
        try:
            for stage in chain:
                report, out = self._run(stage, {}, inputs_of(stage, self._project, made), f"{games} games")
                made[stage.name] = file_of(stage, report, out)
                seconds += report.seconds
        except _RunError:
            return ProgramSpeed(before_s, 0.0)  # the small one worked, and the loop says why a large one does not
        return _speed((few, before_s), (games, seconds))

    def _matches(self, baselines: Sequence[str]) -> Abilities:
        """Whom the evaluation plays, from which seats, and how fast."""
        stage, first = self._stage("evaluation"), self._made["initial"]
        try:
            self._run(stage, {}, {"a": self._made["training"], "b": first}, "a trained model against the first one")
        except _RunError as error:
            return self._failed("evaluation", error)
        played, notes = self._baselines(stage, baselines)
        small = self._small["evaluation"]
        taken = sample_of((), ())

        def match(games: int) -> tuple[int, float]:
            nonlocal taken
            params = {"games": str(games), "groups": str(max(games // 2, 1))}
            report, _ = self._run(stage, params, {"a": first, "b": first}, f"{games} games of equal players")
            assert report.match is not None  # see `_run`
            taken = sample_of(report.match.tally, report.match.histogram)
            return sum(t.games for t in report.match.tally), report.seconds

        with suppress(_RunError):
            speed, _ = measure(match, 2, small.seconds)
            expected, games = taken.expected(0.0), taken.count
            fits = abs(taken.mean - expected) <= UNLIKELY * (expected * (1 - expected) / max(games, 1)) ** 0.5
            if not fits:
                said = (
                    f"of {games} games between equal players its evaluation gives the first one {taken.mean:.0%} of "
                    f"the points, where its seats are worth {expected:.0%}: the opponent of each test plays itself "
                    "first, to find what an equal player takes"
                )
                notes = (*notes, said)
            return Abilities(speeds={"evaluation": speed}, baselines=played, seats_fit=fits, notes=notes)
        return Abilities(speeds={"evaluation": ProgramSpeed(0.0, small.seconds / 2)}, baselines=played, notes=notes)

    def _baselines(self, stage: ProjectStage, wanted: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Those of the baselines that the evaluation plays, and a note about the others."""
        played, notes = [], []
        for baseline in wanted:
            if not (why := self._why_not_against(stage, baseline)):
                played.append(baseline)
            else:
                notes.append(f"its evaluation does not play {baseline!r} ({why.splitlines()[0]})")
        if played and not self._why_not_against(stage, NOBODY):
            notes = [f"its evaluation plays against any word, also {NOBODY!r}, so {played[0]!r} is no player to it"]
            played = []
        if notes and not played:
            notes.append("new models go to their test without a validation, and ratings have no fixed point")
        return tuple(played), tuple(notes)

    def _why_not_against(self, stage: ProjectStage, baseline: str) -> str:
        try:
            params = {"participant_b": baseline, "b": baseline}
            self._run(stage, params, {"a": self._made["initial"]}, f"a model against {baseline!r}")
        except _RunError as error:
            return str(error)
        return ""

    def _failed(self, stage: str, error: _RunError) -> Abilities:
        problem = f"it works with the first model, and not with that of the training: {error}"
        return Abilities(failed=(replace(self._small[stage], problem=problem),))

    def _stage(self, name: str) -> ProjectStage:
        return next(stage for stage in self._project.stages if stage.name == name)

    def _run(
        self, stage: ProjectStage, more: Mapping[str, str], inputs: Mapping[str, Path], what: str
    ) -> tuple[Report, Path]:
        """Run a stage once more. Raises _RunError."""
        self._runs += 1
        # Each run has a seed of its own, as each job has.
        params = {**params_of(stage), "seed": str(self._runs), **more}
        self._observer.tries(stage.name, what)
        try:
            program = replace(stage.program, nice=0)
            trial = Trial(self._place / f"more-{self._runs}-{stage.name}", program, params, inputs, config=self._key)
            report = trial.run(interrupted=self._interrupted)
        except (TrialError, OSError) as error:
            raise _RunError(str(error)) from error
        if report.verdict != "completed":
            raise _RunError(report.error or f"it was {report.verdict}")
        if stage.name == "evaluation" and report.match is None:
            raise _RunError("it does not say who won")
        return report, trial.folder.out


def fitted(project: Project, found: Abilities, jobs: int, players: int, known: GameConfig | None) -> Project:
    """The project with sizes of the loop for so many jobs at a time, and without what its programs cannot do.

    What its file says goes first, then what a config has that was adopted before.
    """
    speeds = found.speeds or dict.fromkeys(("selfplay", "training", "evaluation"), ProgramSpeed(0.0, 1.0))
    chosen: dict[str, dict[str, Any]] = {**choose(speeds, jobs, players)}
    chosen["gate"]["harness"] = "evaluation"
    if found.fixed_games:
        chosen["selfplay"] |= {"games_per_job": found.fixed_games, "job_ms": 0}
    if known is not None:
        chosen = {
            group: {name: getattr(getattr(known, group), name) for name in fields} for group, fields in chosen.items()
        }
    loop = {group: {**chosen.get(group, {}), **project.loop.get(group, {})} for group in {**chosen, **project.loop}}
    loop["gate"] |= {"baselines": found.baselines} if found.baselines else {"baselines": (), "baseline_games": 0}
    stages = project.stages
    if not found.seats_fit:
        stages = tuple(
            replace(one, program=replace(one.program, seats_a=None)) if one.name == "evaluation" else one
            for one in stages
        )
    return replace(project, loop=loop, stages=stages)


def measure(run: Callable[[int], tuple[int, float]], games: int, seconds: float) -> tuple[ProgramSpeed, int]:
    """The speed of a program whose smallest run took so long, and the games of its largest run.

    `run` plays about as many games as it is told and gives their number and the seconds. Where a start takes most of
    the time, more and more are played, until the games take longer than that.
    """
    small = last = games, seconds
    spent = 0.0
    while last[0] < MOST_GAMES / 2 and last[1] - seconds < min(ENOUGH_S, seconds) and spent < LONG_S:
        factor = min(max(int(8 / max(last[1], 0.1)), 3), 16)
        if last is not small and last[1] < 1.2 * seconds:
            factor = 16  # it is the start that takes the time
        before, last = last, run(min(last[0] * factor, MOST_GAMES) if seconds < LONG_S else games)
        spent += last[1]
        if last[0] <= before[0]:
            return ProgramSpeed(0.0, last[1] / max(last[0], 1)), last[0]
    return _speed(small, last), last[0]


def _speed(small: tuple[int, float], large: tuple[int, float]) -> ProgramSpeed:
    if large[0] <= small[0]:
        return ProgramSpeed(0.0, small[1] / max(small[0], 1))
    game_s = max(large[1] - small[1], 0.0) / (large[0] - small[0])
    return ProgramSpeed(max(small[1] - small[0] * game_s, 0.0), game_s)

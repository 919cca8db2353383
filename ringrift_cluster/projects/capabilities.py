"""Runs a project's commands to determine their actual capabilities and speed, regardless of `ringrift.toml`."""

from __future__ import annotations

import filecmp
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from executors.agent.interactive.trial import Trial, TrialError
from executors.jobs.project_build import BuildFailed
from executors.jobs.templates import FIRST_OPENING, derive_seed_from_id, used_parameter_names
from executors.types import Report
from ringrift_cluster.projects import game_variety
from ringrift_cluster.projects.command_speed import (
    MAX_MEASUREMENT_S,
    estimate_speed_from_two_runs,
    measure_command_speed,
)
from ringrift_cluster.projects.manifest import Project, ProjectStage, build_game_config
from ringrift_cluster.projects.sizing import (
    ProgramSpeed,
)
from ringrift_cluster.projects.stage_trials import (
    SHARED_CACHE,
    StageResult,
    TrialObserver,
    build_trial_params,
    can_run_trials_in_parallel,
    describe_trial_failure,
    prepare_trial_program,
)
from ringrift_cluster.projects.trial_files import (
    Outputs,
    TrialOutputFile,
    build_output_warnings,
    list_training_stages,
    list_trial_output_files,
    select_main_output_path,
    select_paths_by_kind,
    select_stage_input_files,
)
from statemachine.evaluation.match_details import BOOK_SIZE, DETERMINISTIC
from statemachine.evaluation.samples import build_sample
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings.game_configs import count_games_per_group
from statemachine.types import MatchResult

#: A nonexistent player name. An evaluation command that accepts it does not validate player names.
UNKNOWN_PLAYER = "nobody-has-this-name"
#: A start-up of this duration is pointed out to the user.
NOTABLE_START_S = 10
#: The declared seats are distrusted if a match of identical players deviates from the expected score by more than this
#: many standard errors.
MAX_STANDARD_ERRORS = 3.5
#: The check whether evaluation games differ is omitted if one match would take longer than this, and longer than
#: `MAX_VARIETY_MATCH_TRIALS` first trials, which a slow start or a busy machine prolongs as well.
MAX_VARIETY_MATCH_S, MAX_VARIETY_MATCH_TRIALS = 120.0, 5
#: That check creates at most this many further initial models.
MAX_OTHER_INITIAL_MODELS = 5
_FAILS_WITH_TRAINED_MODEL = "the command works with the initial model but fails with the trained model"


class ProjectCapabilities(Struct, frozen=True):
    """The capabilities and speeds that the trial runs found."""

    #: Stages that passed their first trial, but fail with the trained model or repeat their games.
    failed: tuple[StageResult, ...] = ()
    #: Measured speed of each stage.
    speeds: dict[str, ProgramSpeed] = {}
    baselines: tuple[str, ...] = ()
    #: Whether the match results are consistent with the seats that the job template declares.
    seats_match_results: bool = True
    #: Whether trial matches have shown that the evaluation's games differ.
    has_varied_games: bool = False
    #: Number of games that a self-play job always plays, or 0 if the job plays the requested number.
    fixed_games: int = 0
    #: Notes for the user.
    notes: tuple[str, ...] = ()


class _TrialRunError(Exception):
    """A trial run failed."""


class ProjectCapabilityDetector:
    """Runs further trials of a project's commands, using the files that the first trials produced."""

    def __init__(
        self,
        project: Project,
        key: str,
        stages: Sequence[StageResult],
        place: Path,
        *,
        interrupted: Callable[[], bool],
        observer: TrialObserver,
        trained_model: Path | None = None,
    ) -> None:
        """With `trained_model`, `check_game_variety` needs only the initial and evaluation stages in `stages`."""
        self._project = project
        self._key = key
        self._first_results = {stage.stage: stage for stage in stages}
        self._first_outputs = {stage.stage: stage.outputs for stage in stages}
        self._initial_model = Path(self._first_results["initial"].file)
        self._trained_model = trained_model or Path(self._first_results[list_training_stages(project)[-1].name].file)
        self._place = place
        self._interrupted = interrupted
        self._observer = observer
        self._run_numbers = count(1)

    def detect_capabilities(self, baselines: Sequence[str]) -> ProjectCapabilities:
        """Run the trials, including a match against each of the given baselines, and return the findings."""
        with ThreadPoolExecutor(2 if can_run_trials_in_parallel(self._project) else 1) as pool:
            selfplay_future, match_future = (
                pool.submit(self._run_selfplay_trials),
                pool.submit(self._run_evaluation_trials, baselines),
            )
            selfplay_findings, match_findings = selfplay_future.result(), match_future.result()
        return replace(
            match_findings,
            failed=selfplay_findings.failed + match_findings.failed,
            speeds=selfplay_findings.speeds | match_findings.speeds,
            fixed_games=selfplay_findings.fixed_games,
            notes=(
                *build_output_warnings(self._project, self._first_outputs),
                *selfplay_findings.notes,
                *match_findings.notes,
            ),
        )

    def _run_selfplay_trials(self) -> ProjectCapabilities:
        """Measure the speed of self-play and training, and check that self-play works with the trained model."""
        first_result = self._first_results["selfplay"]
        # The second round starts from the model and the state that training produced.
        state = (file for file in self._first_outputs["training"] if file.kind == TRAINING_STATE)
        outputs = {**self._first_outputs, "initial": (TrialOutputFile(str(self._trained_model), "model"), *state)}
        counts = dict(first_result.counts)
        first_games = first_result.counts["games"]

        fixed_games = 0
        last_params: dict[str, str] = {}

        def run_selfplay_games(games: int) -> tuple[int, float]:
            nonlocal fixed_games
            stage = self._find_stage("selfplay")
            last_params["games"] = str(games)
            report, outputs["selfplay"] = self._run_trial(
                stage, last_params, select_stage_input_files(stage, self._project, outputs), f"{games} games"
            )
            counts.update(report.counts)
            played = report.counts["games"]
            fixed_games = played if first_games == played < games else 0
            return played, report.seconds

        try:
            speed, games = measure_command_speed(run_selfplay_games, first_games, first_result.seconds)
        except _TrialRunError as error:
            return self._build_failed_stage_result("selfplay", f"{_FAILS_WITH_TRAINED_MODEL}: {error}")
        notes = (
            [f"self-play ignores the requested number of games and always plays {fixed_games}"] if fixed_games else []
        )
        if speed.start_s >= NOTABLE_START_S:
            notes.append(
                f"self-play needs about {speed.start_s:.0f} s to start, so its jobs last several times as long; "
                "to shorten the start, keep compiled code in {cache}"
            )
        # A few games can be equal by chance, so the largest run has to confirm the finding of the smallest.
        if self._does_selfplay_repeat(self._first_outputs, {}) and self._does_selfplay_repeat(outputs, last_params):
            return self._build_failed_stage_result(
                "selfplay",
                f"two runs of {games} games with different seeds produced the same files, so training would get no new "
                "data; pass {seed}, which differs for each job, to the command and use it as the random seed",
            )
        speeds = {"selfplay": speed, "training": self._estimate_training_speed(outputs, counts, first_games, games)}
        return ProjectCapabilities(speeds=speeds, fixed_games=fixed_games, notes=tuple(notes))

    def _does_selfplay_repeat(self, outputs: Outputs, params: Mapping[str, str]) -> bool:
        """Run the self-play trial of `outputs` again with another seed, and return whether its games are identical."""
        stage = self._find_stage("selfplay")
        try:
            _, files = self._run_trial(
                stage, params, select_stage_input_files(stage, self._project, outputs), "another seed"
            )
        except _TrialRunError:
            return False  # The command has already succeeded several times, so ignore this failure.
        old_paths, new_paths = (select_paths_by_kind(run, "games") for run in (outputs["selfplay"], files))
        return 0 < len(old_paths) == len(new_paths) and all(
            filecmp.cmp(old, new, shallow=False) for old, new in zip(old_paths, new_paths, strict=True)
        )

    def _estimate_training_speed(
        self, outputs: dict[str, tuple[TrialOutputFile, ...]], counts: Mapping[str, int], first_games: int, games: int
    ) -> ProgramSpeed:
        """Estimate the combined speed of training and the stages around it from runs with two data sizes."""
        chain = list_training_stages(self._project)
        first_run_s = sum(self._first_results[stage.name].seconds for stage in chain)
        if games == first_games or first_run_s > MAX_MEASUREMENT_S:
            return ProgramSpeed(first_run_s, 0.0)
        seconds = 0.0
        try:
            for stage in chain:
                inputs = select_stage_input_files(stage, self._project, outputs)
                report, outputs[stage.name] = self._run_trial(
                    stage, build_trial_params(stage, counts), inputs, f"{games} games"
                )
                seconds += report.seconds
        except _TrialRunError:
            # The small run succeeded. If large runs fail, the pipeline reports that later.
            return ProgramSpeed(first_run_s, 0.0)
        return estimate_speed_from_two_runs((first_games, first_run_s), (games, seconds))

    def _run_evaluation_trials(self, baselines: Sequence[str]) -> ProjectCapabilities:
        """Determine which baselines the evaluation supports, whether its declared seats are correct, and its speed."""
        stage, initial_model = self._find_stage("evaluation"), self._initial_model
        try:
            self._run_trial(
                stage,
                {},
                {"a": self._trained_model, "b": initial_model},
                "trained model against initial model",
            )
        except _TrialRunError as error:
            return self._build_failed_stage_result("evaluation", f"{_FAILS_WITH_TRAINED_MODEL}: {error}")
        supported, notes = self._find_supported_baselines(stage, baselines)
        first_result = self._first_results["evaluation"]
        sample = build_sample((), ())

        def run_match(games: int) -> tuple[int, float]:
            nonlocal sample
            params = {"games": str(games), "groups": str(max(games // 2, 1))}
            report, _ = self._run_trial(
                stage, params, {"a": initial_model, "b": initial_model}, f"{games} games between equal players"
            )
            assert report.match is not None  # `_run_trial` rejects an evaluation without a match result.
            sample = build_sample(report.match.tally, report.match.histogram)
            return sum(t.games for t in report.match.tally), report.seconds

        with suppress(_TrialRunError):
            speed, _ = measure_command_speed(run_match, 2, first_result.seconds)
            expected, games = sample.expected_score(0.0), sample.count
            standard_error = (expected * (1 - expected) / max(games, 1)) ** 0.5
            fits = abs(sample.mean - expected) <= MAX_STANDARD_ERRORS * standard_error
            if not fits:
                note = (
                    f"in {games} evaluation games between equal players, the first player scored {sample.mean:.0%}, "
                    f"but its seats predict {expected:.0%}; to calibrate the expected score, the opponent in each "
                    "gating test first plays against itself"
                )
                notes = (*notes, note)
            try:
                is_varied = self.check_game_variety(speed)
            except game_variety.RepeatedGamesError as error:
                return self._build_failed_stage_result("evaluation", str(error))
            return ProjectCapabilities(
                speeds={"evaluation": speed},
                baselines=supported,
                seats_match_results=fits,
                has_varied_games=is_varied,
                notes=notes,
            )
        return ProjectCapabilities(
            speeds={"evaluation": ProgramSpeed(0.0, first_result.seconds / 2)}, baselines=supported, notes=notes
        )

    def check_game_variety(self, speed: ProgramSpeed | None = None) -> bool:
        """Return whether further matches show that the evaluation's games differ. Raises RepeatedGamesError.

        A check that has started has no time limit, because only a suspicious evaluation needs more than a few matches.
        """
        stage, first_result = self._find_stage("evaluation"), self._first_results["evaluation"]
        uses_opening_ranges = FIRST_OPENING in used_parameter_names(stage.program)
        if uses_opening_ranges and first_result.counts.get(BOOK_SIZE) and first_result.counts.get(DETERMINISTIC):
            return True  # The cluster counts each opening of such a book only once.
        group_games = count_games_per_group(build_game_config(self._project, self._key).players)
        games = game_variety.GROUPS_PER_MATCH * group_games
        max_match_s = max(MAX_VARIETY_MATCH_S, MAX_VARIETY_MATCH_TRIALS * first_result.seconds)
        if speed and speed.start_s + games * speed.game_s > max_match_s:
            return False
        match_numbers = count()

        def play_match(a: Path, b: Path) -> MatchResult | None:
            # Consecutive seeds could select overlapping ranges of openings, unlike the seeds of real jobs.
            seed = str(derive_seed_from_id(f"trial match {next(match_numbers)}"))
            params = {"games": str(games), "groups": str(game_variety.GROUPS_PER_MATCH), "seed": seed}
            if uses_opening_ranges:
                params[FIRST_OPENING] = seed
            try:
                report, _ = self._run_trial(stage, params, {"a": a, "b": b}, "whether the games differ")
            except _TrialRunError:
                return None
            return report.match

        def create_other_initial_models() -> Iterator[Path]:
            for number in range(MAX_OTHER_INITIAL_MODELS):
                params = {"seed": str(derive_seed_from_id(f"trial model {number}"))}
                try:
                    _, files = self._run_trial(self._find_stage("initial"), params, {}, "another initial model")
                except _TrialRunError:
                    return
                model = Path(select_main_output_path("initial", files))
                if filecmp.cmp(model, self._initial_model, shallow=False):
                    return
                yield model

        return game_variety.check_game_variety(
            play_match, group_games, self._trained_model, self._initial_model, create_other_initial_models()
        )

    def _find_supported_baselines(
        self, stage: ProjectStage, baselines: Sequence[str]
    ) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the baselines that the evaluation supports, and notes about the unsupported ones."""
        supported, notes = [], []
        for baseline in baselines:
            if not (error := self._try_match_against_baseline(stage, baseline)):
                supported.append(baseline)
            else:
                notes.append(
                    f"the evaluation command does not support the baseline {baseline!r} ({error.splitlines()[0]})"
                )
        if supported and not self._try_match_against_baseline(stage, UNKNOWN_PLAYER):
            notes = [
                (
                    f"the evaluation accepts any player name, even {UNKNOWN_PLAYER!r}, so {supported[0]!r} cannot "
                    "be a baseline"
                )
            ]
            supported = []
        if notes and not supported:
            notes.append("new models skip the baseline check before their gating test, and ratings have no anchor")
        return tuple(supported), tuple(notes)

    def _try_match_against_baseline(self, stage: ProjectStage, baseline: str) -> str:
        """Play the initial model against a baseline, and return the error message, or an empty string."""
        try:
            params = {"participant_b": baseline, "b": baseline}
            opponent = "an unknown opponent" if baseline == UNKNOWN_PLAYER else repr(baseline)
            self._run_trial(stage, params, {"a": self._initial_model}, f"a model against {opponent}")
        except _TrialRunError as error:
            return str(error)
        return ""

    def _build_failed_stage_result(self, stage: str, problem: str) -> ProjectCapabilities:
        return ProjectCapabilities(failed=(replace(self._first_results[stage], problem=problem),))

    def _find_stage(self, name: str) -> ProjectStage:
        return next(stage for stage in self._project.stages if stage.name == name)

    def _run_trial(
        self, stage: ProjectStage, overrides: Mapping[str, str], inputs: Mapping[str, Path], description: str
    ) -> tuple[Report, tuple[TrialOutputFile, ...]]:
        """Run an additional trial of a stage. Raises _TrialRunError."""
        number = next(self._run_numbers)
        # Give each run a different seed and ID, as real jobs have.
        params = {**build_trial_params(stage, {}), "seed": str(number), **overrides}
        self._observer.on_extra_trial_started(stage.name, description)
        try:
            program = prepare_trial_program(stage, self._project, inputs)
            trial = Trial(
                self._place / f"more-{number}-{stage.name}",
                program,
                params,
                inputs,
                config=self._key,
                gpus=stage.trial_gpus,
                cache=self._place / SHARED_CACHE,
                work_id=f"trial-{number}",
            )
            report = trial.run(interrupted=self._interrupted)
        except (TrialError, BuildFailed, OSError) as error:
            raise _TrialRunError(str(error)) from error
        finally:
            self._observer.on_extra_trial_finished(stage.name)
        if problem := describe_trial_failure(stage, report):
            raise _TrialRunError(problem)
        return report, list_trial_output_files(stage, report, trial.folder.path)

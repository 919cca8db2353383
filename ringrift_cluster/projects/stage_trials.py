"""Runs a small trial of each stage of a project, using the previous stage's output as its input."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from executors.agent.interactive import show
from executors.agent.interactive.engine_process import EngineProcess
from executors.agent.interactive.show import GameDisplayError
from executors.agent.interactive.trial import Trial, TrialError
from executors.engines.protocol import BadMove, EngineResponseError
from executors.jobs import model_inputs, stage_inputs
from executors.jobs.project_build import BuildFailed
from executors.jobs.templates import ADAPTERS, used_parameter_names
from executors.machine.cgroups import count_usable_cores
from executors.process import job_cache
from executors.tracking.recorder import find_loss_curve_names
from executors.types import Progress, Report
from ringrift_cluster.projects.manifest import FILE, PLAY, REQUIRED_OUTPUTS, SHOW, Project, ProjectStage
from ringrift_cluster.projects.passed_trials import TrialResultCache
from ringrift_cluster.projects.trial_files import (
    TrialOutputFile,
    list_training_stages,
    list_trial_output_files,
    select_main_output_path,
    select_paths_by_kind,
    select_stage_input_files,
)
from statemachine.schema.artifacts import RECORDS, TRAINING_STATE
from statemachine.settings.templates import Template

#: Timeout for `--help`. Some commands spend a long time on imports before they parse their arguments.
HELP_TIMEOUT_S = 180.0
#: Number of moves in the trial of the `play` stage.
TRIAL_MOVES = 4
#: The cache that all trials share, relative to the directory of the trials.
SHARED_CACHE = Path(job_cache.CACHES_DIR, "trials")
_OPTION = re.compile(r"--[A-Za-z][\w-]*")


class StageResult(Struct, frozen=True):
    """The result of one stage's trial. `problem` is empty if the trial succeeded."""

    stage: str
    template: str
    problem: str = ""
    seconds: float = 0.0
    counts: dict[str, int] = {}
    metrics: dict[str, str] = {}
    #: Directory that contains the trial's logs.
    folder: str = ""
    #: The main output: the model, the first games file, or else the first file.
    file: str = ""
    #: All outputs, in order.
    outputs: tuple[TrialOutputFile, ...] = ()
    #: Whether this is the result of an earlier attempt, which was not repeated because nothing had changed.
    reused: bool = False
    #: The names of the loss curves that the training stage reported. None for other stages.
    curves: list[str] | None = None


class TrialObserver:
    """Receives progress notifications from the trials. This base class ignores them."""

    def on_trial_started(self, stage: str, folder: str) -> None: ...

    def on_trial_progress(self, stage: str, progress: Progress) -> None: ...

    def on_extra_trial_started(self, stage: str, description: str) -> None: ...

    def on_extra_trial_finished(self, stage: str) -> None: ...

    def on_trial_finished(self, result: StageResult) -> None: ...


def run_stage_trials(
    project: Project,
    key: str,
    python: str,
    place: Path,
    *,
    run: bool,
    interrupted: Callable[[], bool] = lambda: False,
    observer: TrialObserver = TrialObserver(),
    cores: int | None = None,
    passed: TrialResultCache | None = None,
    only_initial_and_evaluation: bool = False,
) -> Iterator[StageResult]:
    """Yield each stage's trial result, stopping at the first failure.

    If `run` is false, no stage runs, and only the command-line options of built-in projects are checked. The evaluation
    needs only the initial model, so it is tried even if a later stage fails, and runs in parallel with the other stages
    if `can_run_trials_in_parallel`. A trial that has a record in `passed` is not repeated.
    """
    outputs: dict[str, tuple[TrialOutputFile, ...]] = {}
    selfplay_counts: dict[str, int] = {}
    cache = place / SHARED_CACHE
    # Such a project has no engine until a user adds a model.
    has_no_engine = project.evaluation_only and project.build.model and not project.build.run

    def time_repeated_trial(
        stage: ProjectStage, program: Template, params: Mapping[str, str], inputs: Mapping[str, Path]
    ) -> float | None:
        """Run a passed trial again and return its duration, or None if it does not complete."""
        work_dir = place / f"{stage.name}.repeated"
        try:
            trial = Trial(work_dir, program, params, inputs, config=key, gpus=stage.trial_gpus, cache=cache)
            report = trial.run(interrupted=interrupted)
        except TrialError, OSError:
            return None
        return report.seconds if report.verdict == "completed" else None

    def run_stage_trial(stage: ProjectStage) -> StageResult:
        if stage.name == SHOW:
            program = prepare_trial_program(stage, project, {})
            files = outputs["evaluation" if project.evaluation_only else "selfplay"]
            games = next(iter((*select_paths_by_kind(files, RECORDS), *select_paths_by_kind(files, "games"))), None)
            if games is None:
                problem = "[evaluation] stored no games to show; declare them in its `outputs` with the kind `records`"
                return StageResult(stage.name, stage.template, "" if has_no_engine else problem)
            return _trial_run_game_viewer_command(stage, program, games, key, place, run=run, interrupted=interrupted)
        if stage.name == PLAY:
            model = Path(select_main_output_path("initial", outputs["initial"]))
            return _trial_run_play_command(stage, project, model, key, place, run=run)
        params, inputs = build_trial_params(stage, selfplay_counts), select_stage_input_files(stage, project, outputs)
        if project.evaluation_only:
            params = {"a": "current", "b": "current", **params}  # There is no model to play.
        record = passed.build_record_file_name(stage, params, inputs) if passed and run else ""
        if passed and record and (earlier := _decode_cached_trial_result(passed.read_record(record))):
            return earlier
        if has_no_engine:
            return StageResult(stage.name, stage.template)
        try:
            program = prepare_trial_program(stage, project, inputs, run=run)
            trial = Trial(place / stage.name, program, params, inputs, config=key, gpus=stage.trial_gpus, cache=cache)
            folder = str(trial.folder.path)
            if not run:
                empty_file = str(_create_empty_file(place / f"{stage.name}.made"))
                files = tuple(TrialOutputFile(empty_file, kind) for kind in _list_expected_output_kinds(stage))
                # Check only built-in projects: a user's command might ignore `--help` and start working.
                is_builtin = not (project.checkout / FILE).exists()
                command = trial.rendered
                problem = (
                    check_options_against_help(command.argv, python, Path(command.cwd), command.env)
                    if is_builtin
                    else _check_stage_outputs(stage, project, files)
                )
                return StageResult(stage.name, stage.template, problem, folder=folder, outputs=files)
            observer.on_trial_started(stage.name, folder)
            sizes_before = job_cache.measure_cache_sizes(cache.parent)
            report = trial.run(
                interrupted=interrupted, on_progress=lambda progress: observer.on_trial_progress(stage.name, progress)
            )
        except (TrialError, BuildFailed, OSError) as error:
            return StageResult(stage.name, stage.template, str(error))
        files = list_trial_output_files(stage, report, trial.folder.path)
        problem = describe_trial_failure(stage, report) or _check_stage_outputs(stage, project, files)
        if problem := problem or _check_training_state(stage, files):
            return StageResult(stage.name, stage.template, problem, report.seconds, folder=folder)
        file = select_main_output_path(stage.name, files)
        seconds = report.seconds
        has_filled_cache = job_cache.measure_cache_sizes(cache.parent).get(cache, 0) > sizes_before.get(cache, 0)
        # Speeds are estimated from the difference between this trial and larger ones, which find the cache filled.
        if has_filled_cache and stage.name != "initial" and not project.evaluation_only:
            seconds = time_repeated_trial(stage, program, params, inputs) or seconds
        result = StageResult(
            stage.name, stage.template, "", seconds, report.counts, report.metrics, folder, file, files
        )
        if stage.name == "training":
            result = replace(result, curves=find_loss_curve_names(trial.folder.path, program))
        if passed:
            passed.write_record(record, result)
        return result

    def run_and_record_trial(stage: ProjectStage) -> StageResult:
        result = run_stage_trial(stage)
        if not result.problem:
            outputs[stage.name] = result.outputs
        if stage.name == "selfplay":
            selfplay_counts.update(result.counts)
        # The error of a program that Ctrl-C has stopped says nothing about the stage.
        if not interrupted():
            observer.on_trial_finished(result)
        return result

    if project.evaluation_only:
        for stage in project.stages:
            if interrupted():
                return
            yield (result := run_and_record_trial(stage))
            if result.problem:
                return
        return
    evaluation = next(stage for stage in project.stages if stage.name == "evaluation")
    evaluation_future: Future[StageResult] | None = None
    with ThreadPoolExecutor(1) as pool:
        for stage in project.stages:
            if stage is evaluation or (only_initial_and_evaluation and stage.name != "initial"):
                continue
            yield (result := run_and_record_trial(stage))
            if result.problem:
                break
            if stage.name == "initial" and can_run_trials_in_parallel(project, cores):
                evaluation_future = pool.submit(run_and_record_trial, evaluation)
        if "initial" in outputs and not interrupted():
            yield evaluation_future.result() if evaluation_future else run_and_record_trial(evaluation)


def can_run_trials_in_parallel(project: Project, cores: int | None = None) -> bool:
    """Return whether two trials may run at once. A GPU may lack the memory for both, or accept only one process."""
    return (cores or count_usable_cores()) > 1 and not any(stage.trial_gpus for stage in project.stages)


def prepare_trial_program(
    stage: ProjectStage, project: Project, inputs: Mapping[str, Path], *, run: bool = True
) -> Template:
    """Return a stage's template for a trial, after building the engine with the input models. Raises BuildFailed."""
    # A user is waiting for this trial, so do not lower its process priority.
    program = replace(stage.program, nice=0)
    if not run:
        # The command is only rendered, and the inputs are empty files.
        return model_inputs.add_tree_to_template(program, model_inputs.MODEL, project.checkout)
    if project.model_builder is None:
        return program
    return project.model_builder.add_model_trees(program, inputs)


def _decode_cached_trial_result(record: bytes | None) -> StageResult | None:
    """Decode the record of a passed trial. Return None if it is unreadable or one of its outputs has been deleted."""
    try:
        result = msgspec.json.decode(record or b"", type=StageResult)
    except msgspec.DecodeError:
        return None
    return replace(result, reused=True) if all(Path(file.path).exists() for file in result.outputs) else None


def describe_trial_failure(stage: ProjectStage, report: Report) -> str:
    """Return why a trial run has failed, or an empty string."""
    if report.verdict != "completed":
        return report.error or f"the trial's outcome was {report.verdict}"
    if stage.name == "evaluation" and report.match is None:
        return "the command reported no match result; set `summary` or `outputs` to read wins, losses and draws"
    return ""


def _check_stage_outputs(stage: ProjectStage, project: Project, files: Sequence[TrialOutputFile]) -> str:
    """Return an error if a stage that processes the training window passes on nothing, or adds to that window."""
    chain = list_training_stages(project)
    if stage in chain[:-1] and all(file.kind == TRAINING_STATE for file in files):
        return "the command produced no file for the next stage; declare its files in `outputs`"
    if stage in chain and select_paths_by_kind(files, "games"):
        return (
            "an output has the kind `games`, so it would enter the training window and be trained on again like new "
            "self-play games; choose another kind in `outputs`, such as `rows`"
        )
    return ""


def _check_training_state(stage: ProjectStage, files: Sequence[TrialOutputFile]) -> str:
    """Return an error if a trainer with state has saved none. The initial stage may leave that to the trainer."""
    if stage.name != "training" or not stage.program.state or select_paths_by_kind(files, TRAINING_STATE):
        return ""
    return (
        "the command left no file in {state}, so every training job would start without state; save the state there "
        "before the program exits, or remove {state} from the command"
    )


def _list_expected_output_kinds(stage: ProjectStage) -> list[str]:
    """Return the kinds of outputs that a stage would produce if it ran."""
    required = REQUIRED_OUTPUTS.get(stage.name, {}).get("require_outputs", [])
    return list(dict.fromkeys((*stage_inputs.list_declared_output_kinds(stage.program), *required))) or [
        stage_inputs.DATA
    ]


def _trial_run_game_viewer_command(
    stage: ProjectStage,
    program: Template,
    games: Path,
    key: str,
    place: Path,
    *,
    run: bool,
    interrupted: Callable[[], bool],
) -> StageResult:
    """Try the `show` stage on the first game of an earlier trial."""
    started_at = time.monotonic()
    try:
        positions = (
            show.run_game_display_program(
                place / SHOW, program, games, key, 1, stage.params, interrupted, stage.trial_gpus, place / SHARED_CACHE
            )
            if run
            else ()
        )
    except GameDisplayError as error:
        return StageResult(stage.name, stage.template, str(error), folder=str(place))
    seconds = round(time.monotonic() - started_at, 2)
    return StageResult(stage.name, stage.template, "", seconds, {"positions": len(positions)}, file=str(games))


def _trial_run_play_command(
    stage: ProjectStage, project: Project, model: Path, key: str, place: Path, *, run: bool
) -> StageResult:
    """Try the `play` stage by letting the model play the first moves of a game against itself."""
    started_at, moves = time.monotonic(), list[str]()
    if run:
        try:
            program = prepare_trial_program(stage, project, {model_inputs.MODEL: model})
            cache = place / SHARED_CACHE
            game = EngineProcess(place / PLAY, program, model, key, stage.params, gpus=stage.trial_gpus, cache=cache)
            try:
                while len(moves) < TRIAL_MOVES and (turn := game.evaluate_position(moves)).moves:
                    moves.append(turn.choice)
            finally:
                game.close()
                game.wait_for_exit()
        except (EngineResponseError, BadMove, BuildFailed) as error:
            return StageResult(stage.name, stage.template, str(error), folder=str(place))
    seconds = round(time.monotonic() - started_at, 2)
    return StageResult(stage.name, stage.template, "", seconds, {"moves": len(moves)}, file=str(model))


def build_trial_params(stage: ProjectStage, selfplay_counts: Mapping[str, int]) -> dict[str, str]:
    """Return the parameters of a stage's work items, with the smaller values for a trial run."""
    totals = {
        name: str(selfplay_counts.get(name.removesuffix("_seen"), 0))
        for name in stage_inputs.TOTALS
        if name in used_parameter_names(stage.program)
    }
    players = {"participant_a": "a", "participant_b": "b", "groups": "1"} if stage.name == "evaluation" else {}
    games = {"games": "2"} if stage.name in ("selfplay", "evaluation") else {}
    return {**totals, **games, **players, **stage.params, **stage.trial}


def _create_empty_file(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    return path


def check_options_against_help(argv: Sequence[str], python: str, cwd: Path, env: Mapping[str, str]) -> str:
    """Return an error if a command's argument parser rejects its options, or an empty string.

    The check runs the command with `--help`, which starts no work. A parser validates choices before it reaches
    `--help`, but reports unknown options only at the end, so options are looked up in the help text. Arguments before
    the Python interpreter, such as a wrapping shell, are omitted. A command that cannot be checked passes.
    """
    if python not in argv:
        return ""
    command = list(argv[argv.index(python) :])
    if len(command) < 2 or (command[1].startswith("/") and not command[1].startswith(str(ADAPTERS))):
        return ""  # The actual command is inside a shell script.
    try:
        result = subprocess.run(
            [*command, "--help"], cwd=cwd, env=dict(env), capture_output=True, text=True, errors="replace",
            stdin=subprocess.DEVNULL, timeout=HELP_TIMEOUT_S, check=False,
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"cannot run the command with --help to check its options: {error}"
    if result.returncode:
        last_lines = result.stderr.strip().splitlines()[-1:] or [f"the command exited with code {result.returncode}"]
        return last_lines[0]
    supported = set(_OPTION.findall(result.stdout))
    options = [match[0] for word in command if (match := _OPTION.match(word))]
    unknown = [option for option in options if supported and option not in supported]
    return f"the command does not accept {', '.join(unknown)}" if unknown else ""

"""Runs each stage of a project once with little to do, each on what the one before made."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from executors.agent.interactive import show
from executors.agent.interactive.engine_process import GameProgram
from executors.agent.interactive.show import NotShown
from executors.agent.interactive.trial import Trial, TrialError
from executors.engines.protocol import BadMove, NoTurn
from executors.jobs.templates import ADAPTERS
from executors.machine.cgroups import usable_cores
from executors.types import Progress, Report
from ringrift_cluster.projects.manifest import FILE, PLAY, SHOW, Project, ProjectStage
from statemachine.settings.templates import Template

#: some programs import for a long time before they read their arguments
ANSWER_S = 180.0
#: of a game with a program that people play against
TRIED_MOVES = 4
_OPTION = re.compile(r"--[A-Za-z][\w-]*")


class StageResult(Struct, frozen=True):
    """What one stage came to. `problem` is empty when all is well."""

    stage: str
    template: str
    problem: str = ""
    seconds: float = 0.0
    counts: dict[str, int] = {}
    metrics: dict[str, str] = {}
    #: with the logs of the run
    folder: str = ""
    #: what the next stage was given
    file: str = ""


class TrialObserver:
    """Is told what the trials do; by itself it says nothing."""

    def started(self, stage: str, folder: str) -> None: ...

    def advanced(self, stage: str, progress: Progress) -> None: ...

    def tries(self, stage: str, what: str) -> None: ...

    def ended(self, found: StageResult) -> None: ...


def try_stages(
    project: Project,
    key: str,
    python: str,
    place: Path,
    *,
    run: bool,
    interrupted: Callable[[], bool] = lambda: False,
    observer: TrialObserver = TrialObserver(),
    cores: int | None = None,
) -> Iterator[StageResult]:
    """What each stage comes to, up to the first that fails. Without `run` only the parsers of known programs are asked.

    The evaluation needs no more than the first model, so it is tried also when another stage fails, and beside the
    others where a core is free.
    """
    made: dict[str, Path] = {}

    def tried(stage: ProjectStage) -> StageResult:
        # Somebody waits for this run, so it has the priority of other commands.
        program = replace(stage.program, nice=0)
        if stage.name == SHOW:
            return _show(stage, program, made["selfplay"], key, place, run=run, interrupted=interrupted)
        if stage.name == PLAY:
            return _play(stage, program, made["initial"], key, place, run=run)
        params, inputs = params_of(stage), inputs_of(stage, project, made)
        try:
            trial = Trial(place / stage.name, program, params, inputs, config=key)
            folder = str(trial.folder.path)
            if not run:
                made[stage.name] = _empty(place / f"{stage.name}.made")
                # Of the programs of others nobody knows whether they read `--help`, or play.
                known = not (project.checkout / FILE).exists()
                made_of = trial.rendered
                problem = misfit(made_of.argv, python, Path(made_of.cwd), made_of.env) if known else ""
                return StageResult(stage.name, stage.template, problem, folder=folder)
            observer.started(stage.name, folder)
            report = trial.run(
                interrupted=interrupted, on_progress=lambda progress: observer.advanced(stage.name, progress)
            )
        except (TrialError, OSError) as error:
            return StageResult(stage.name, stage.template, str(error))
        if report.verdict != "completed":
            problem = report.error or f"it was {report.verdict}"
            return StageResult(stage.name, stage.template, problem, report.seconds, folder=folder)
        if stage.name == "evaluation" and report.match is None:
            problem = "it does not say who won; `summary` or `outputs` find its wins, losses and draws"
            return StageResult(stage.name, stage.template, problem, report.seconds, folder=folder)
        file = made[stage.name] = file_of(stage, report, trial.folder.out)
        return StageResult(
            stage.name, stage.template, "", report.seconds, report.counts, report.metrics, folder, str(file)
        )

    def seen(stage: ProjectStage) -> StageResult:
        found = tried(stage)
        observer.ended(found)
        return found

    evaluation = next(stage for stage in project.stages if stage.name == "evaluation")
    beside: Future[StageResult] | None = None
    with ThreadPoolExecutor(1) as pool:
        for stage in project.stages:
            if stage is evaluation:
                continue
            yield (found := seen(stage))
            if found.problem:
                break
            if stage.name == "initial" and (cores or usable_cores()) > 1:
                beside = pool.submit(seen, evaluation)
        if "initial" in made and not interrupted():
            yield beside.result() if beside else seen(evaluation)


def _show(
    stage: ProjectStage,
    program: Template,
    games: Path,
    key: str,
    place: Path,
    *,
    run: bool,
    interrupted: Callable[[], bool],
) -> StageResult:
    """What a program comes to that prints a game, here the first one of the selfplay's trial."""
    began = time.monotonic()
    try:
        found = show.run(place / SHOW, program, games, key, 1, stage.params, interrupted) if run else ()
    except NotShown as error:
        return StageResult(stage.name, stage.template, str(error), folder=str(place))
    seconds = round(time.monotonic() - began, 2)
    return StageResult(stage.name, stage.template, "", seconds, {"positions": len(found)}, file=str(games))


def _play(stage: ProjectStage, program: Template, model: Path, key: str, place: Path, *, run: bool) -> StageResult:
    """What a program comes to that people play against, here the first moves of a game with itself."""
    began, moves = time.monotonic(), list[str]()
    if run:
        try:
            game = GameProgram(place / PLAY, program, model, key, stage.params)
            try:
                while len(moves) < TRIED_MOVES and (turn := game.turn(moves)).moves:
                    moves.append(turn.choice)
            finally:
                game.close()
                game.wait()
        except (NoTurn, BadMove) as error:
            return StageResult(stage.name, stage.template, str(error), folder=str(place))
    seconds = round(time.monotonic() - began, 2)
    return StageResult(stage.name, stage.template, "", seconds, {"moves": len(moves)}, file=str(model))


def params_of(stage: ProjectStage) -> dict[str, str]:
    """What its items will have, with the figures of a small run."""
    players = {"participant_a": "a", "participant_b": "b", "groups": "1"} if stage.name == "evaluation" else {}
    games = {"games": "2"} if stage.name in ("selfplay", "evaluation") else {}
    return {**games, **players, **stage.params, **stage.trial}


def inputs_of(stage: ProjectStage, project: Project, made: Mapping[str, Path]) -> dict[str, Path]:
    """The inputs as the loop will name them."""
    names = [one.name for one in project.stages]
    before = names[names.index(stage.name) - 1]
    games = {f"games-0000{made[before].suffix or '.npz'}": made[before]} if before in made else {}
    match stage.name:
        case "initial":
            return {}
        case "selfplay":
            return {"model": made["initial"]}
        case "evaluation":
            return {"a": made["initial"], "b": made["initial"]}
    data = games if before == "selfplay" else {"data": made[before]}
    return data | ({"init": made["initial"]} if stage.name == "training" else {})


def file_of(stage: ProjectStage, report: Report, out: Path) -> Path:
    """What the next stage gets: a model, the games, or the first file that a step made."""
    kind = {"initial": "model", "training": "model", "selfplay": "games"}.get(stage.name, "")
    found = [output.path for output in report.outputs if kind in ("", output.kind)]
    return out / found[0] if found else out


def _empty(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    return path


def misfit(argv: Sequence[str], python: str, cwd: Path, env: Mapping[str, str]) -> str:
    """What a program's own parser does not take, in a sentence; empty when all fits or there is nobody to ask.

    It is asked with `--help`, which starts no work. A parser looks at choices before it comes to `--help`, and at
    unknown options only at its end, so those are looked up in its help. What comes before the Python, such as a shell
    that starts it, is left out.
    """
    if python not in argv:
        return ""
    asked = list(argv[argv.index(python) :])
    if len(asked) < 2 or (asked[1].startswith("/") and not asked[1].startswith(str(ADAPTERS))):
        return ""  # the shell has the command in its script
    try:
        answer = subprocess.run(
            [*asked, "--help"], cwd=cwd, env=dict(env), capture_output=True, text=True, errors="replace",
            stdin=subprocess.DEVNULL, timeout=ANSWER_S, check=False,
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"it could not be asked for its options: {error}"
    if answer.returncode:
        last = answer.stderr.strip().splitlines()[-1:] or [f"it exited with code {answer.returncode}"]
        return last[0]
    known = set(_OPTION.findall(answer.stdout))
    given = [found[0] for word in asked if (found := _OPTION.match(word))]
    unknown = [option for option in given if known and option not in known]
    return f"it has no {', '.join(unknown)}" if unknown else ""

"""Passes the outputs of trial runs from stage to stage as the pipeline does, and reports files that nothing reads."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from executors.jobs import stage_inputs
from executors.jobs.input_files import STATE_DIR
from executors.storage import directory_archive
from executors.text.plurals import format_names
from executors.types import Report
from ringrift_cluster.projects.manifest import Project, ProjectStage
from statemachine.schema.artifacts import RECORDS, TRAINING_STATE
from statemachine.work import chains

#: Maximum number of file names in a warning.
MAX_NAMES = 3


class TrialOutputFile(Struct, frozen=True):
    """A file or directory that a trial run produced. `path` is absolute."""

    path: str
    kind: str


#: The outputs of each stage that has been tried.
Outputs = Mapping[str, Sequence[TrialOutputFile]]


def list_trial_output_files(stage: ProjectStage, report: Report, job_dir: Path) -> tuple[TrialOutputFile, ...]:
    """Return the outputs of a trial run, including its training state."""
    files = [TrialOutputFile(str(job_dir / "out" / output.path), output.kind) for output in report.outputs]
    if stage.program.state and directory_archive.has_files(job_dir / STATE_DIR):
        files.append(TrialOutputFile(str(job_dir / STATE_DIR), TRAINING_STATE))
    return tuple(files)


def list_training_stages(project: Project) -> Sequence[ProjectStage]:
    """Return the stages from the first that reads the games to the one that produces the model."""
    names = [stage.name for stage in project.stages]
    return () if project.evaluation_only else project.stages[names.index("selfplay") + 1 : names.index("evaluation")]


def select_paths_by_kind(files: Sequence[TrialOutputFile], kind: str) -> list[Path]:
    return [Path(file.path) for file in files if file.kind == kind]


def select_main_output_path(stage: str, files: Sequence[TrialOutputFile]) -> str:
    """Return the newest model of a stage or, if there is none, its first games file or its first output."""
    if models := select_paths_by_kind(files, "model"):
        return str(models[-1])
    if stage == "selfplay" and (games := select_paths_by_kind(files, "games")):
        return str(games[0])
    return files[0].path if files else ""


def select_stage_input_files(stage: ProjectStage, project: Project, outputs: Outputs) -> dict[str, Path]:
    """Return a stage's input files under the names that the pipeline gives them."""
    if stage.name == "initial" or project.evaluation_only:
        return {}
    model = Path(select_main_output_path("initial", outputs["initial"]))
    if stage.name in ("selfplay", "evaluation"):
        return dict.fromkeys(("model",) if stage.name == "selfplay" else ("a", "b"), model)
    previous = project.stages[project.stages.index(stage) - 1]
    files = outputs[previous.name]
    if previous.name == "selfplay":
        games = enumerate(select_paths_by_kind(files, "games"))
        inputs = {f"games-{number:04d}{path.suffix or '.npz'}": path for number, path in games}
    else:
        takes = stage_inputs.select_previous_stage_outputs(stage.program, stage.params, previous.name, previous.program)
        inputs = {name: Path(file.path) for take in takes for name, file in chains.select_outputs(take, files).items()}
    if stage.name == "training":
        inputs["init"] = model
        if stage.program.state and (states := select_paths_by_kind(outputs["initial"], TRAINING_STATE)):
            inputs["state"] = states[0]
    return inputs


def build_output_warnings(project: Project, outputs: Outputs) -> Iterator[str]:
    """Yield a warning for each stage whose outputs the pipeline does not use as their author would expect."""
    chain = list_training_stages(project)
    readers = dict(zip(("selfplay", *(stage.name for stage in chain)), chain, strict=False))
    for name in ("initial", "selfplay", *(stage.name for stage in chain)):
        files, reader = outputs[name], readers.get(name)
        models = select_paths_by_kind(files, "model") if reader is None else []
        read = {*select_stage_input_files(reader, project, outputs).values()} if reader else {*models}
        unread = [
            Path(f.path).name for f in files if f.kind not in (RECORDS, TRAINING_STATE) and Path(f.path) not in read
        ]
        if unread:
            advice = _build_hint_for_unused_outputs(name, reader)
            yield f"warning: no stage reads {format_names(unread, MAX_NAMES)} of [{name}]; {advice}"
        if len(models) > 1:
            yield (
                f"warning: [{name}] produced {len(models)} models, and each becomes a candidate, from {models[0].name} "
                f"to {models[-1].name}; to test only the last one, narrow the pattern in `outputs`"
            )


def _build_hint_for_unused_outputs(name: str, reader: ProjectStage | None) -> str:
    if name == "selfplay":
        return "training reads only the kind `games`, and files of the kind `records` can be viewed"
    if reader is not None:
        return f"{{data}} is only the first file, so use {{each:data}} or {{inputs:data}} in [{reader.name}] for all"
    return "files for the next training job, such as optimizer state, belong in {state}"

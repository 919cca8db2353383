"""Gives the trial runs of `projects add` this machine's GPUs, and explains what happens if there are too few."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from executors.agent.interactive import trial_gpus
from ringrift_cluster.diagnostics.unmet_requirements import list_stage_names
from ringrift_cluster.projects.manifest import Project
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.peers import GpuView

ALTERNATIVES = (
    "run this command on a machine with a GPU, or add --no-try to register the project without trial runs, "
    "which keeps its GPU requirements"
)


def assign_local_gpus(project: Project, cluster_gpus: Sequence[GpuView]) -> tuple[Project, list[str]]:
    """Return the project with GPUs for the trial of each stage that needs them, and warnings for the user.

    If this machine is a node, `cluster_gpus` shows which of its GPUs are drained or have jobs.
    """
    if not any(project.get_stage_needs(stage).gpus for stage in project.stages):
        return project, []
    faults = {view.gpu.uuid: f"drained: {view.drained}" for view in cluster_gpus if view.drained}
    held = {view.gpu.uuid for view in cluster_gpus if view.jobs}
    gpus = [replace(gpu, fault=gpu.fault or faults.get(gpu.uuid, "")) for gpu in trial_gpus.scan_local_gpus()]
    stages, stages_by_shortage = [], dict[str, list[str]]()
    for stage in project.stages:
        needs = project.get_stage_needs(stage)
        chosen = trial_gpus.choose_trial_gpus(needs, gpus, held)
        stages.append(replace(stage, trial_gpus=chosen))
        if shortage := trial_gpus.describe_gpu_shortage(needs, chosen, "this machine"):
            stages_by_shortage.setdefault(shortage, []).append(stage.name)
    project = replace(project, stages=tuple(stages))
    warnings = [
        f"{'each of ' * (len(names) > 1)}{list_stage_names(names)} {shortage}"
        for shortage, names in stages_by_shortage.items()
    ]
    if warnings:
        warnings += [f"{gpu.uuid} is out of service ({gpu.fault})" for gpu in gpus if gpu.fault]
        warnings.append(f"if a trial fails or takes too long, {ALTERNATIVES}")
    if shared := sorted(held & {uuid for stage in stages for uuid in stage.trial_gpus}):
        warnings.append(
            f"the trials share {', '.join(shared)} with running jobs; if a trial fails for that reason, add --no-try"
        )
    return project, warnings


def add_gpu_hints(results: Iterable[StageResult], project: Project) -> list[StageResult]:
    """Return the trial results, adding a way to continue to the failure of each stage that got too few GPUs."""
    hints = {}
    for stage in project.stages:
        if len(stage.trial_gpus) < project.get_stage_needs(stage).gpus:
            hints[stage.name] = f"this machine lacks the GPUs that the stage needs; {ALTERNATIVES}"
        elif not project.gpus and stage.program.needs and stage.program.needs.gpus:
            hints[stage.name] = "the stage's GPU requirement was removed; to keep it, run `projects add` with --gpus"
    return [
        replace(result, problem=f"{result.problem}\n{hints[result.stage]}")
        if result.problem and result.stage in hints
        else result
        for result in results
    ]

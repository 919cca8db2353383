"""The `workload adopt` command, which registers a project so that the training pipeline runs its programs."""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit
from msgspec.structs import replace

from executors.storage import directory_archive
from executors.storage.durable_files import sha256_of
from executors.storage.packed_tree import TreeArchiveError
from ringrift_cluster.cli.commands.workload.trial_output import trial_observer
from ringrift_cluster.cli.commands.workload.versions import publish_code_version
from ringrift_cluster.cli.core.checks import settled_feature_level
from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.core.interrupts import catch_termination_signals
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.projects import capabilities as abilities
from ringrift_cluster.projects import (
    code_versions,
    manifest,
    passed_trials,
    setting_changes,
    sizing,
    stage_layout,
    stage_trials,
    wizard,
)
from ringrift_cluster.projects.capabilities import CapabilityTrials, ProjectCapabilities
from ringrift_cluster.projects.code_versions import PackedVersion
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.protocol.settings import SettingView
from statemachine.cluster.control import SUPPORTED_FEATURE_LEVEL
from statemachine.feature_levels import as_known_at
from statemachine.schema.peers import PeerStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig

#: Timeout and polling interval of the wait for the pipeline's first job.
FIRST_JOB_TIMEOUT_S, POLL_INTERVAL_S = 60.0, 0.5


class AdoptionResult(msgspec.Struct, frozen=True):
    """The result of `workload adopt`: the trial results and the settings that were, or would be, written."""

    checkout: str
    #: The Python interpreter. If empty, each node uses its own.
    python: str
    gpus: bool
    stages: list[StageResult]
    settings: dict[str, msgspec.Raw]
    #: Names of the settings that were written. If a stage failed, only the templates of working stages are written.
    written: list[str]
    #: Features that the programs lack, the pipeline's fallbacks for them, and the chosen pipeline sizes.
    notes: list[str] = []
    #: Settings that differ from the project's definition, with the differing fields. A new setting has no fields.
    changes: dict[str, list[str]] = {}
    #: Settings in `changes` that a user has modified and that are therefore not overwritten.
    kept: list[str] = []
    #: The code version that new jobs used before this command, or empty if there was none.
    before: str = ""
    #: Whether the project has no training pipeline, and only plays tests and tournaments.
    evaluation_only: bool = False


ProjectOption = Annotated[
    str,
    Option("--project", help="Project name, if the project was registered from another directory.", names="project"),
]


def adopt(
    call: CliContext,
    checkout: Annotated[Path, Argument(help="A RingRift checkout, or a project directory with a ringrift.toml.")],
    python: Annotated[
        Path | None,
        Option(help="Python interpreter of the project. Default: the one in .venv or venv, otherwise each node's own."),
    ] = None,
    config: Annotated[list[str] | None, Option(help="Game configs to train, such as square8_2p.")] = None,
    gpus: Annotated[
        bool | None, Option("--gpus/--no-gpus", help="Run the programs on GPUs. Default: yes, if any node has a GPU.")
    ] = None,
    trial: Annotated[
        bool,
        Option(
            "--try/--no-try",
            help="Test each program with a trial run. With --no-try, only the options of known programs are checked.",
        ),
    ] = True,
    reset: Annotated[
        bool, Option("--reset", help="Also overwrite manually changed settings, and recompute the pipeline sizes.")
    ] = False,
    of_project: ProjectOption = "",
    in_place: Annotated[
        bool, Option("--in-place", help="Do not upload the project. Every node must have it at the same path.")
    ] = False,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Print the settings without running programs or writing anything.")
    ] = False,
) -> None:
    """Register a project for the training pipeline.

    The project's code is distributed to the nodes, and the pipeline runs its programs.
    """
    checkout = checkout.expanduser().absolute()
    try:
        if not dry_run and wizard.should_run_wizard(checkout):
            wizard.prompt_for_stages(checkout)
        interpreter = manifest.find_python(checkout, python)
        with call.connect() as client, tempfile.TemporaryDirectory(prefix="ringrift-version-") as temp_dir:
            adoption = _AdoptionRun(client, checkout, interpreter, gpus, config, of_project)
            copy = adoption.found if in_place else adoption.pack(Path(temp_dir), quiet=call.as_json, dry_run=dry_run)
            trials = (
                []
                if dry_run
                else list(_run_trials(copy, checkout, adoption.configs, adoption.python, call, client, run=trial))
            )
            stages = code_versions.add_failure_hints(
                [stage for trial_group in trials for stage in trial_group.stages], adoption.found, copy.checkout
            )
            jobs = _concurrent_job_capacity(client, adoption.gpus)
            notes = adoption.fit(trials, jobs, reset=reset)
            result = adoption.write(stages, trials, notes, reset=reset, dry_run=dry_run)
            call.emit(result, _format_adoption_result)
            succeeded = not any(stage.problem for stage in stages)
            if succeeded and stages and jobs and not call.as_json and not adoption.found.evaluation_only:
                _wait_for_first_job(client, adoption.keys[0])
    except BadProject as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    if not succeeded:
        raise Exit(EXIT_REFUSED)
    for trial_result in trials:
        shutil.rmtree(trial_result.place, ignore_errors=True)


class _AdoptionRun:
    """The state of one `workload adopt` run. Call the methods in the order in which they are defined."""

    def __init__(
        self, client: Client, checkout: Path, python: str, gpus: bool | None, configs: list[str] | None, name: str
    ) -> None:
        """Read the project and the cluster settings. Raises BadProject."""
        self._client = client
        self._given_python = python
        self._level = settled_feature_level(client)
        if self._level < SUPPORTED_FEATURE_LEVEL:
            not_uploaded = ", and the project's files are not uploaded" if self._level < 3 else ""
            print_text(
                f"ringrift-node: the cluster is at feature level {self._level}, so settings that need a higher level"
                f" are omitted{not_uploaded}. Raise the level with `ringrift-node feature-level {self._level + 1}`"
                " and run this command again to apply them.",
                err=True,
            )
        self.gpus = gpus if gpus is not None else client.gpus().offered > 0
        project = manifest.load_project(checkout, python, self.gpus)
        programs = {stage.name: stage.program for stage in project.stages}
        feature = stage_layout.level_4_feature(programs, project.loop.get("gate", {})) if self._level < 4 else ""
        if feature:
            raise BadProject(f"{feature} requires feature level 4; raise the level with `ringrift-node feature-level`")
        self.keys = tuple(configs or project.configs)
        self._current_settings = {row.name: row for row in client.settings().settings if row.version}
        self._name = name or setting_changes.project_name(self._current_settings, project.checkout)
        identity = str(project.checkout), self._name
        self._foreign_templates = setting_changes.templates_of_others(self._current_settings, identity, self.keys)
        first_checkout = setting_changes.original_checkout_path(self._current_settings, self._name, project.checkout)
        self.found = manifest.with_unique_template_names(project, self._foreign_templates, first_checkout)
        self.configs = {key: manifest.build_game_config(self.found, key) for key in self.keys}
        for key, value in self.configs.items():
            _refuse_other_models(client, self._current_settings.get(f"config/{key}"), key, value)
        self._packed: PackedVersion | None = None

    @property
    def python(self) -> str:
        return self._given_python or sys.executable

    def pack(self, place: Path, *, quiet: bool, dry_run: bool) -> Project:
        """Pack the project if the cluster supports code distribution, and return it as the nodes will unpack it."""
        if self._level < 3:
            return self.found
        self.found = replace(self.found, travels=self._name)
        with trial_observer(quiet=quiet or dry_run) as observer:
            observer.tries("version", "the packed project files")
            if dry_run:
                return self.found
            self._packed = code_versions.pack(self.found, place)
            return code_versions.unpack(self.found, self._packed, place)

    def fit(self, trials: list[_TrialGroup], jobs: int, *, reset: bool) -> list[str]:
        """Size the pipeline for the programs' capabilities, and return notes on the capabilities and the sizes."""
        if self.found.evaluation_only:
            return []
        previous_configs = {
            key: None if reset else setting_changes.registered_config(self._current_settings, key, value)
            for key, value in self.configs.items()
        }
        capabilities = {
            key: trial_group.abilities for trial_group in trials for key in trial_group.keys if trial_group.abilities
        }
        if (self.found.checkout / manifest.FILE).is_file():
            capabilities = setting_changes.stored_capabilities(self._current_settings, previous_configs) | capabilities
        for key, ability in capabilities.items():
            fitted_project = abilities.adapt_project_pipeline(
                self.found, ability, max(jobs, 1), self.configs[key].players, previous_configs[key]
            )
            self.found = replace(self.found, stages=fitted_project.stages)
            self.configs[key] = manifest.build_game_config(fitted_project, key)
        notes = list(dict.fromkeys(note for entry in capabilities.values() for note in entry.notes))
        programs = {stage.name: stage.program for stage in self.found.stages}
        evaluations = (stage for trial_group in trials for stage in trial_group.stages if stage.stage == "evaluation")
        evaluation_kinds = {file.kind for stage in evaluations for file in stage.outputs}
        notes += stage_layout.feature_level_notes(programs, self._level, evaluation_kinds)
        return notes + [f"{key}: {sizing.describe_sizes(entry)}" for key, entry in self.configs.items()]

    def write(
        self, stages: list[StageResult], trials: list[_TrialGroup], notes: list[str], *, reset: bool, dry_run: bool
    ) -> AdoptionResult:
        """Write the settings that differ from the cluster's. If a stage failed, write only the working templates."""
        succeeded, packed, current_settings = (
            not any(stage.problem for stage in stages),
            self._packed,
            self._current_settings,
        )
        new_settings = _build_project_settings(self.found, self._given_python, self.configs, self._level)
        new_settings = {
            name: value
            for name, value in new_settings.items()
            if name.removeprefix("template/") not in self._foreign_templates
        }
        # When new stages are added to a setting, keep its other manual changes and its author.
        extended_settings = {} if reset else setting_changes.with_new_stages(current_settings, new_settings)
        current_settings = current_settings | extended_settings
        changes = setting_changes.find_changed_settings(current_settings, new_settings)
        preserved_names = (
            []
            if reset
            else [name for name in changes if setting_changes.is_user_modified(name, current_settings, new_settings)]
        )
        new_settings = {name: new_settings[name] for name in changes if name not in preserved_names}
        new_settings |= {name: row.value for name, row in extended_settings.items()}
        working = {f"template/{stage.template}" for stage in stages}
        working -= {f"template/{stage.template}" for stage in stages if stage.problem}
        # Working templates cannot run without the project's code version, which is published only on success.
        written = [] if dry_run else [name for name in new_settings if succeeded or (name in working and not packed)]
        if packed and succeeded:
            publish_code_version(self._client, self.found, packed, current_settings)
            notes = notes + code_versions.version_notes(self.found, packed)
        initial_models = _upload_initial_models(self._client, self.found, trials) if succeeded else {}
        for name in written:
            self._client.change_setting(
                name, new_settings[name], by=extended_settings[name].by if name in extended_settings else "adopt"
            )
        for key, digest in initial_models.items():
            self._client.promote(key, digest, "the first model of its config, which the trial of its programs made")
        previous_title = (
            selected_version.title
            if (selected_version := setting_changes.selected_version(current_settings, self._name))
            else ""
        )
        checkout = str(self.found.checkout)
        return AdoptionResult(
            checkout,
            self._given_python,
            self.gpus,
            stages,
            new_settings,
            written,
            notes,
            changes,
            preserved_names,
            previous_title,
            self.found.evaluation_only,
        )


class _TrialGroup(msgspec.Struct, frozen=True):
    """The game configs that have the same number of players, and the trial results for the first of them."""

    keys: list[str]
    place: Path
    stages: list[StageResult]
    #: Capabilities of the programs. Detected only for projects that have a ringrift.toml.
    abilities: ProjectCapabilities | None = None


def _run_trials(
    project: Project,
    checkout: Path,
    configs: dict[str, GameConfig],
    python: str,
    call: CliContext,
    client: Client,
    *,
    run: bool,
) -> Iterator[_TrialGroup]:
    """Run trials with one game config for each number of players, and stop at the first failure. Raises BadProject."""
    config_by_digest: dict[str, str] = {}
    player_counts = sorted({game_config.players for game_config in configs.values()})
    for players in player_counts:
        keys = [key for key, game_config in configs.items() if game_config.players == players]
        trial_dir = Path(tempfile.mkdtemp(prefix=passed_trials.PREFIX))
        # A RingRift checkout is too large to compare, and its stages are known to work.
        has_manifest = (project.checkout / manifest.FILE).is_file()
        passed = passed_trials.PassedTrials(project, checkout, keys[0], trial_dir) if run and has_manifest else None
        with catch_termination_signals() as interrupted, trial_observer(quiet=call.as_json) as observer:
            if len(player_counts) > 1:
                observer.tries(keys[0], f"{players} players")
            stages = []
            for stage in stage_trials.try_stages(
                project, keys[0], python, trial_dir, run=run, interrupted=interrupted, observer=observer, passed=passed
            ):
                stages.append(stage)
                if stage.stage == "initial" and stage.file and _uses_trial_model(client, project, keys[0]):
                    _refuse_known_weights(client, keys[0], _model_file(stage), config_by_digest)
            capabilities = None
            if passed and not any(stage.problem for stage in stages):
                passed.forget()
            if passed and not any(stage.problem for stage in stages) and not project.evaluation_only:
                capability_trials = CapabilityTrials(
                    project, keys[0], stages, trial_dir, interrupted=interrupted, observer=observer
                )
                capabilities = capability_trials.find(configs[keys[0]].gate.baselines)
                stages += capabilities.failed
        yield _TrialGroup(keys, trial_dir, stages, capabilities)
        if any(stage.problem for stage in stages):
            return


def _concurrent_job_capacity(client: Client, gpus: bool) -> int:
    """Return the number of jobs that the cluster can run concurrently."""
    if gpus:
        return client.gpus().offered
    peers = [peer for peer in client.peers().peers if peer.status is PeerStatus.ALIVE and not peer.draining]
    return sum(peer.facts.cpu_slots for peer in peers)


def _upload_initial_models(client: Client, project: Project, trials: list[_TrialGroup]) -> dict[str, str]:
    """Upload each trial's initial model for configs that have no champion, so that no job has to create another."""
    model_files = {
        trial_group.keys[0]: stage
        for trial_group in trials
        for stage in trial_group.stages
        if stage.stage == "initial" and stage.file
    }
    return {
        key: client.upload(_model_file(stage), kind="model", config=key)
        for key, stage in model_files.items()
        if _uses_trial_model(client, project, key)
    }


def _model_file(stage: StageResult) -> Path:
    """Return the model of a trial as a file, which for a directory is its archive."""
    model = Path(stage.file)
    if not model.is_dir():
        return model
    archive = Path(stage.folder, "packed", model.name)
    archive.parent.mkdir(exist_ok=True)
    try:
        with archive.open("wb") as file:
            directory_archive.pack(model, file)
    except TreeArchiveError as error:
        raise BadProject(f"cannot store the model of [{stage.stage}]: {error}") from error
    return archive


def _uses_trial_model(client: Client, project: Project, key: str) -> bool:
    """Return whether the model from a config's trial run should become its first champion.

    It should not if the config has a champion, or if the trial runs a reduced version of the initial stage. Training
    state is stored only by a job.
    """
    if any(stage.trial or stage.program.state for stage in project.stages if stage.name == "initial"):
        return False
    return not client.models(ModelFilter(config=key, status="champion", limit=1)).models


def _wait_for_first_job(client: Client, key: str) -> None:
    """Print the status of the first pipeline stage until a job is assigned or the timeout expires."""
    last_line, deadline = "", time.monotonic() + FIRST_JOB_TIMEOUT_S
    while time.monotonic() < deadline:
        stages = [
            stage
            for config_status in client.pipeline().configs
            if config_status.config == key
            for stage in config_status.stages
        ]
        line = next(
            (f"{stage.stage:<12} {stage.state}" for stage in stages if stage.stage in ("initial", "selfplay")), ""
        )
        if line != last_line:
            print_text(line, err=True)
            last_line = line
        if any(stage.running or stage.starting for stage in stages):
            return
        time.sleep(POLL_INTERVAL_S)  # The leader queues the first work items within a second or two.


def _build_project_settings(
    project: Project, python: str, configs: dict[str, GameConfig], level: int
) -> dict[str, msgspec.Raw]:
    """Return the settings for a project: stage templates, the other templates of a known project, and game configs.

    Below feature level 3, fields that were added in level 3 are omitted. Level 2 fields are required and always
    included, so a cluster at level 1 asks the user to raise the level.
    """
    templates = {stage.template: stage.program for stage in project.stages}
    if not (project.checkout / manifest.FILE).is_file():
        shipped_names = sorted(path.stem for path in manifest.TEMPLATES.glob("*.json"))
        templates = {
            name: manifest.template_for_checkout(manifest.builtin_template(name), project.checkout, python)
            for name in shipped_names
        } | templates
    values = {f"template/{name}": value for name, value in templates.items()}
    values = {name: code_versions.template_for_version(value, project) for name, value in values.items()}
    settings = {**values, **{f"config/{key}": value for key, value in configs.items()}}
    supported_settings = {name: as_known_at(value, max(level, 2)) for name, value in settings.items()}
    return {name: msgspec.Raw(settings_codec.encode(value).encode()) for name, value in supported_settings.items()}


def _refuse_other_models(client: Client, row: SettingView | None, key: str, new_config: GameConfig) -> None:
    """Raise BadProject if the config already has models from another template, which the new programs cannot read."""
    if row is None:
        return
    old_config = msgspec.json.decode(row.value, type=GameConfig)
    if (
        old_config.initial.template != new_config.initial.template
        and client.models(ModelFilter(config=key, limit=1)).models
    ):
        raise BadProject(
            f"config/{key} already has models from the template {old_config.initial.template!r}, which this project's "
            "programs cannot read; choose another --config"
        )


def _refuse_known_weights(client: Client, key: str, file: Path, first: dict[str, str]) -> None:
    """Raise BadProject if the initial model already belongs to another game config.

    `first` maps the model digests of earlier trials to their configs. The check runs before the remaining stages so
    that it fails early.
    """
    digest = sha256_of(file)
    owner = first.setdefault(digest, key)
    with suppress(NotFound):
        owner = client.model(digest).model.config
    if owner != key:
        raise BadProject(
            f"[initial] produces the same weights for {key} as for {owner}, but a model can belong to only one config; "
            "initialize the weights from {seed}, which differs for each config"
        )


def _format_adoption_result(value: AdoptionResult) -> Iterable[Printable]:
    failed_stages = [stage for stage in value.stages if stage.problem]
    for stage in failed_stages:
        yield f"{stage.stage} failed with the template {stage.template}:"
        yield "\n".join(f"  {line}" for line in stage.problem.splitlines())
        if stage.folder:
            yield f"  logs: {stage.folder}"
    if failed_stages:
        consequence = (
            f"New jobs keep using version {value.before} until" if value.before else "The pipeline starts when"
        )
        yield f"settings written: {', '.join(value.written) or 'none'}. {consequence} all stages work:"
        yield "fix the errors above and run the same command again"
        return
    for name in value.kept:
        effect = "gets the new stages and keeps" if name in value.settings else "keeps"
        yield f"{name} {effect} its manual changes; use --reset to overwrite them:"
        yield from (f"  {line}" for line in value.changes[name])
    if not value.stages:
        descriptions = {name: "\n".join(lines) for name, lines in value.changes.items()}
        descriptions |= dict.fromkeys(value.kept, "with the new stages")
        rows = ((name, descriptions.get(name) or bytes(text).decode()) for name, text in value.settings.items())
        yield Table(["setting", "value"], rows)
        return
    if value.evaluation_only:
        yield f"settings written: {len(value.settings)}; the project is ready for `ringrift-node abtest start`"
        yield from value.notes
        return
    yield f"settings written: {len(value.settings)}; the pipeline runs on {'GPUs' if value.gpus else 'CPUs'}:"
    yield from (f"  ringrift-node settings show {name}" for name in value.settings if name.startswith("config/"))
    yield from value.notes
    yield "follow the progress with `ringrift-node pipeline` and `ringrift-node events -f`"

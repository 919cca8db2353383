"""Turns a project and the results of its trials into the settings that `projects add` writes to the cluster."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ringrift_cluster.cli.commands.conditions import describe_running_tests
from ringrift_cluster.cli.commands.projects import local_gpus, requirement_output
from ringrift_cluster.cli.commands.projects.registration_output import (
    RegistrationResult,
)
from ringrift_cluster.cli.commands.projects.registration_trials import (
    TrialResultsForPlayerCount,
    describe_unchecked_evaluation,
    upload_initial_models,
)
from ringrift_cluster.cli.commands.projects.trial_output import start_trial_progress_printer
from ringrift_cluster.cli.commands.projects.versions import download_selected_lock, publish_code_version
from ringrift_cluster.cli.render.output import print_text, print_warnings
from ringrift_cluster.client import Client
from ringrift_cluster.diagnostics.unmet_requirements import describe_unmet_requirements
from ringrift_cluster.projects import (
    code_versions,
    manifest,
    ownership,
    pipeline_adaptation,
    player_counts,
    requirements,
    setting_changes,
    sizing,
    stage_layout,
    stop_targets,
)
from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.config_overrides import MergedConfig, merge_overrides
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.pacing import choose_pacing
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.protocol.settings import SettingView
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers, get_setting_type
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig


class ProjectRegistration:
    """The state of one `projects add` run. Call the methods in the order in which they are defined."""

    def __init__(
        self,
        client: Client,
        checkout: Path,
        python: str,
        gpus: bool | None,
        configs: list[str] | None,
        name: str,
        *,
        may_take_over: bool = False,
    ) -> None:
        """Read the project and the cluster settings. Raises BadProject."""
        self._client = client
        self._given_python = python
        self._current_settings = {row.name: row for row in client.settings().settings if row.version}
        self._cluster_gpus = client.gpus()
        project = manifest.load_project(checkout, python, gpus is not False)
        self._name = name or setting_changes.choose_project_name(self._current_settings, project.checkout)
        if gpus is None and not self._should_use_gpus(project):
            project = manifest.load_project(checkout, python, gpus=False)
        self.keys = tuple(configs or project.configs)
        self._check_owners(project.checkout, may_take_over=may_take_over)
        identity = str(project.checkout), self._name
        self._foreign_templates = setting_changes.find_templates_of_other_projects(
            self._current_settings, identity, self.keys
        )
        first_checkout = setting_changes.find_original_checkout_path(
            self._current_settings, self._name, project.checkout
        )
        project = manifest.make_template_names_unique(project, self._foreign_templates, first_checkout)
        project = self._keep_template_names(project)
        self.project = stop_targets.apply_stop_targets(project, self._current_settings)
        self.configs = {key: self._build_config(self.project, key) for key in self.keys}
        for key, value in self.configs.items():
            _reject_config_with_incompatible_models(client, self._current_settings.get(f"config/{key}"), key, value)
        self._packed: PackedCodeVersion | None = None
        _print_durations(project.checkout)

    def _check_owners(self, checkout: Path, *, may_take_over: bool) -> None:
        for key in self.keys:
            owner = ownership.find_config_owner(self._current_settings, key)
            if owner is None or owner.is_project(self._name, checkout):
                continue
            if not may_take_over:
                unused_name = ownership.choose_unused_config_name(self._current_settings, key)
                raise ownership.ForeignConfigError(key, owner, checkout, unused_name)
            print_warnings(f"--config {key} takes this config away from {owner}")

    def _keep_template_names(self, project: Project) -> Project:
        """Template names begin with the name of the first directory, which may have been renamed since."""
        settings = self._current_settings
        for key in (*self.keys, *setting_changes.list_project_game_configs(settings, self._name)):
            owner = ownership.find_config_owner(settings, key)
            # The owners have been checked, so a directory that was registered in place is handed over on request.
            if owner is not None and owner.project in ("", self._name):
                return ownership.keep_registered_template_names(project, settings, key)
        return project

    def _build_config(self, project: Project, key: str) -> GameConfig:
        config = manifest.build_game_config(project, key)
        return player_counts.keep_registered_player_count(self._current_settings, key, config)

    def _should_use_gpus(self, project: Project) -> bool:
        """Choose between a project's GPU and CPU variants. GPU nodes may be absent only for the moment."""
        if project.requires_gpus or self._cluster_gpus.offered:
            return True
        return setting_changes.find_gpu_choice_of_project(self._current_settings, self._name) is True

    @property
    def python_path(self) -> str:
        return self._given_python or sys.executable

    def assign_gpus_to_trials(self) -> None:
        self.project, warnings = local_gpus.assign_local_gpus(self.project, self._cluster_gpus.gpus)
        for warning in warnings:
            print_text(warning, err=True)

    def pack_project_files(self, place: Path, *, quiet: bool, dry_run: bool) -> Project:
        """Pack the project, and return it as the nodes will unpack it."""
        self.project = replace(self.project, cluster_project_name=self._name)
        with start_trial_progress_printer(quiet=quiet or dry_run) as observer:
            observer.on_extra_trial_started("project", "the packed files and their build")
            if dry_run:
                return self.project
            lock = download_selected_lock(self._client, self._current_settings, self._name)
            self._packed = code_versions.pack_project(self.project, place, previous_lock=lock)
            return code_versions.unpack_project(self.project, self._packed, place)

    def count_concurrent_selfplay_jobs(self) -> int:
        """Return the number of self-play jobs that the current nodes can run concurrently."""
        peers = self._client.peers().peers
        stages = (stage for stage in self.project.stages if stage.name == "selfplay")
        return sum(
            requirements.count_concurrent_jobs(peers, stage.name, self.project.get_stage_needs(stage))
            for stage in stages
        )

    def size_pipeline_from_trial_results(
        self, trials: list[TrialResultsForPlayerCount], jobs: int, *, reset: bool
    ) -> list[str]:
        """Size the pipeline for the programs' capabilities, and return notes on the capabilities and the sizes."""
        if self.project.evaluation_only and self.project.build.model:
            return ["the build with a model was not tried; add a model with `ringrift-node models add`, and test it"]
        if self.project.evaluation_only:
            return []
        registered_configs = {
            key: setting_changes.find_registered_config(self._current_settings, key, value)
            for key, value in self.configs.items()
        }
        previous_configs = {key: None if reset else config for key, config in registered_configs.items()}
        size_sources = dict(previous_configs)
        capabilities = {
            key: trial_group.abilities for trial_group in trials for key in trial_group.keys if trial_group.abilities
        }
        if (self.project.checkout / manifest.FILE).is_file():
            # Without a trial, the settings are the only record of the capabilities, so even a reset keeps them.
            untried_configs = {key: config for key, config in registered_configs.items() if key not in capabilities}
            capabilities |= setting_changes.infer_capabilities_from_settings(self._current_settings, untried_configs)
            for key, registered in untried_configs.items():
                if reset and registered is not None:
                    capabilities[key] = self._apply_listed_baselines(capabilities[key])
                    size_sources[key] = self._choose_sizes_without_trial(key, registered)
            if pipeline_adaptation.list_unmeasured_gpu_speeds(self.project):
                new_keys = [key for key, previous in previous_configs.items() if previous is None]
                for key in new_keys:
                    capabilities[key] = pipeline_adaptation.assume_untested_capabilities(
                        self.project, capabilities.get(key)
                    )
        for key, ability in capabilities.items():
            fitted_project = pipeline_adaptation.adapt_project_pipeline(
                self.project, ability, max(jobs, 1), self.configs[key].players, size_sources[key]
            )
            self.project = replace(self.project, stages=fitted_project.stages)
            self.configs[key] = self._build_config(fitted_project, key)
        for key, config in self.configs.items():
            loop, previous = self.project.loop, previous_configs[key]
            self.configs[key] = choose_pacing(config, loop, capabilities.get(key), previous)
        notes = list(dict.fromkeys(note for entry in capabilities.values() for note in entry.notes))
        programs = {stage.name: stage.program for stage in self.project.stages}
        evaluations = (stage for trial_group in trials for stage in trial_group.stages if stage.stage == "evaluation")
        evaluation_kinds = {file.kind for stage in evaluations for file in stage.outputs}
        notes += stage_layout.iter_evaluation_notes(programs["evaluation"], evaluation_kinds)
        notes += stop_targets.iter_stop_target_notes(self.project)
        return notes + [f"{key}: {sizing.summarize_pipeline_sizes(entry)}" for key, entry in self.configs.items()]

    def _apply_listed_baselines(self, capabilities: ProjectCapabilities) -> ProjectCapabilities:
        """Return the capabilities with the baselines of `ringrift.toml`, if the file lists any."""
        baselines = self.project.loop.get("gate", {}).get("baselines", capabilities.baselines)
        return replace(capabilities, baselines=tuple(baselines))

    def _choose_sizes_without_trial(self, key: str, registered: GameConfig) -> GameConfig | None:
        """Return a config with the default sizes and the registered harness, or None to size it for assumed GPUs."""
        if pipeline_adaptation.list_unmeasured_gpu_speeds(self.project):
            return None
        config = self.configs[key]
        return replace(config, gate=replace(config.gate, harness=registered.gate.harness))

    def write_settings(
        self,
        stages: list[StageResult],
        trials: list[TrialResultsForPlayerCount],
        notes: list[str],
        *,
        reset: bool,
        dry_run: bool,
    ) -> RegistrationResult:
        """Write the settings that differ from the cluster's. If a stage failed, write only the working templates."""
        succeeded = not any(stage.problem for stage in stages)
        packed = self._packed
        # A user may have changed a config while the trials ran.
        latest_configs = {row.name: row for row in self._client.settings().settings if row.name.startswith("config/")}
        current_settings = self._current_settings | latest_configs
        for key, config in self.configs.items():
            self.configs[key] = setting_changes.choose_job_replacement(current_settings, key, config)
        new_settings = _build_project_settings(self.project, self._given_python, self.configs, current_settings)
        new_settings = {
            name: value
            for name, value in new_settings.items()
            if name.removeprefix("template/") not in self._foreign_templates
        }
        override_warnings: list[str] = []
        for name, merged in ({} if reset else self._merge_overrides(new_settings, latest_configs)).items():
            new_settings[name] = merged.value
            notes = notes + merged.notes
            override_warnings += merged.notes
            # The merged value contains all of the user's changes, so it may replace the setting.
            current_settings[name] = replace(current_settings[name], by="adopt")
        # When new stages are added to a setting, keep its other manual changes and its author.
        extended_settings = {} if reset else setting_changes.add_new_stages_to_configs(current_settings, new_settings)
        current_settings = current_settings | extended_settings
        changes = setting_changes.find_changed_settings(current_settings, new_settings)
        preserved_names = (
            []
            if reset
            else [
                name
                for name in changes
                if setting_changes.was_setting_modified_by_user(name, current_settings, new_settings)
            ]
        )
        new_settings = {name: new_settings[name] for name in changes if name not in preserved_names}
        new_settings |= {name: row.value for name, row in extended_settings.items()}
        working = {f"template/{stage.template}" for stage in stages}
        working -= {f"template/{stage.template}" for stage in stages if stage.problem}
        # Working templates cannot run without the project's code version, which is published only on success.
        if packed or any(group.abilities and group.abilities.failed for group in trials):
            working.clear()
        written = [] if dry_run else [name for name in new_settings if succeeded or name in working]
        is_varied = all(group.abilities and group.abilities.has_varied_games for group in trials)
        if packed and succeeded:
            publish_code_version(self._client, self.project, packed, current_settings, has_varied_games=is_varied)
            notes = notes + code_versions.build_version_notes(self.project, packed)
        if not is_varied:
            notes = notes + describe_unchecked_evaluation(self.project)
        initial_models = upload_initial_models(self._client, self.project, trials) if succeeded else {}
        for name in written:
            outcome = self._client.change_setting(
                name,
                add_units_to_unusual_numbers(msgspec.json.decode(new_settings[name]), get_setting_type(name)),
                expected_version=latest_configs[name].version if name in latest_configs else -1,
                by=extended_settings[name].by if name in extended_settings else "adopt",
            )
            notes = notes + [warning for warning in outcome.warnings if warning not in notes]
        if reset and succeeded and not dry_run:
            self._clear_overrides(latest_configs)
        for key, digest in initial_models.items():
            self._client.promote(key, digest, "it is the first model, and has not been trained yet")
        if succeeded and (written or packed):
            notes = notes + describe_running_tests(self._client, self.keys)
        selected_version = setting_changes.find_active_code_version(current_settings, self._name)
        previous_title = selected_version.title if selected_version else ""
        checkout = str(self.project.checkout)
        return RegistrationResult(
            checkout,
            self._given_python,
            self.project.gpus,
            stages,
            new_settings,
            written,
            notes,
            changes,
            preserved_names,
            previous_title,
            self.project.evaluation_only,
            warnings=override_warnings,
        )

    def _clear_overrides(self, stored_configs: setting_changes.Settings) -> None:
        """Make the existing configs follow the project again.

        Writing a setting is not enough, because an override applies again whenever it equals the stored value.
        """
        for key in self.keys:
            if f"config/{key}" in stored_configs:
                self._client.config_set(key, {}, clear_overrides=True, by="adopt")

    def _merge_overrides(
        self, new_settings: dict[str, msgspec.Raw], stored_configs: setting_changes.Settings
    ) -> dict[str, MergedConfig]:
        """Return the project's existing configs with the values from `configs set`, by setting name."""
        merged_configs = {}
        for view in self._client.configs().configs:
            name = f"config/{view.config}"
            if name not in new_settings or name not in stored_configs:
                continue
            is_same_project = setting_changes.find_registered_config(
                stored_configs, view.config, self.configs[view.config]
            )
            if is_same_project and (merged := merge_overrides(view, new_settings[name])):
                merged_configs[name] = merged
        return merged_configs

    def add_requirements_to_result(self, result: RegistrationResult) -> RegistrationResult:
        """Return the result with the requirements and the warnings that apply once its settings have been written."""
        settings = {name: row.value for name, row in self._current_settings.items()} | result.settings
        stages = requirements.read_stage_requirements(settings, self.keys)
        # The notes cover the values from `configs set`. Resetting those with `settings change` would detach the whole
        # config from its project.
        manually_changed_configs = {
            key: config for key, config in self.configs.items() if f"config/{key}" in result.kept
        }
        warnings = [
            *requirement_output.describe_gpu_use(self.project, stages, has_gpus=self._cluster_gpus.offered > 0),
            *requirement_output.describe_replaced_requirements(settings, manually_changed_configs),
            *describe_unmet_requirements(((entry.stage, entry.needs) for entry in stages), self._client.peers().peers),
        ]
        for key in self.keys:
            players = decode_response(settings[f"config/{key}"], GameConfig).players
            warnings += player_counts.list_player_count_warnings(self._current_settings, key, players)
        return replace(result, requirements=stages, warnings=warnings + result.warnings)


def _print_durations(checkout: Path) -> None:
    """Echo the durations in `ringrift.toml`. The table of requirements shows the sizes."""
    durations = [entry.describe() for entry in manifest.read_durations(checkout)]
    if durations:
        print_text(f"{manifest.FILE} sets {', '.join(durations)}", err=True)


def _build_project_settings(
    project: Project,
    python: str,
    configs: dict[str, GameConfig],
    current_settings: setting_changes.Settings,
) -> dict[str, msgspec.Raw]:
    """Return the settings for a project: stage templates, the other templates of a known project, and game configs."""
    templates = {stage.template: stage.program for stage in project.stages}
    if not (project.checkout / manifest.FILE).is_file():
        shipped_names = sorted(path.stem for path in manifest.TEMPLATES.glob("*.json"))
        templates = {
            name: replace(
                manifest.bind_template_to_checkout(manifest.load_builtin_template(name), project.checkout, python),
                stop_target=stop_targets.choose_stop_target(name, name, current_settings),
            )
            for name in shipped_names
        } | templates
    values = {f"template/{name}": value for name, value in templates.items()}
    values = {name: code_versions.bind_template_to_code_version(value, project) for name, value in values.items()}
    settings = {**values, **{f"config/{key}": value for key, value in configs.items()}}
    return {name: msgspec.Raw(settings_codec.encode(value).encode()) for name, value in settings.items()}


def _reject_config_with_incompatible_models(
    client: Client, row: SettingView | None, key: str, new_config: GameConfig
) -> None:
    """Raise BadProject if the config already has models from another template, which the new programs cannot read."""
    if row is None:
        return
    old_config = decode_response(row.value, GameConfig)
    if (
        old_config.initial.template != new_config.initial.template
        and client.models(ModelFilter(config=key, limit=1)).models
    ):
        raise BadProject(
            f"config/{key} already has models from the template {old_config.initial.template!r}, which this project's "
            "programs cannot read; choose another --config"
        )

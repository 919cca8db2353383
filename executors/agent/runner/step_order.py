"""The steps that a job runner performs before and after the job process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from executors.agent.runner.steps.caches import discard_cache_after_repeated_failures
from executors.agent.runner.steps.checkpoints import (
    report_resumption,
    restore_checkpoint,
    save_checkpoint_after_failure,
)
from executors.agent.runner.steps.commands import announce_command_start, set_command, store_command_results
from executors.agent.runner.steps.gang import (
    adjust_gang_member_outcome,
    delay_report_of_peer_error,
    discard_local_checkpoint,
    wait_at_gang_start_barrier,
)
from executors.agent.runner.steps.inputs import fetch_inputs
from executors.agent.runner.steps.killed_shims import attribute_killed_shim
from executors.agent.runner.steps.losses import exclude_inherited_training_losses, record_losses
from executors.agent.runner.steps.players import build_player_directories, prepare_version_match_engines
from executors.agent.runner.steps.program import create_job_dir, fail_if_job_template_missing
from executors.agent.runner.steps.project import fetch_and_build_project_code
from executors.agent.runner.steps.recurring_errors import charge_recurring_machine_error
from executors.agent.runner.steps.restarts import confirm_restart_with_cluster, schedule_local_restart
from executors.agent.runner.steps.results import (
    collect_job_outputs,
    publish_job_result,
    reject_duplicate_games,
    set_job_outcome,
    upload_outputs_before_reporting,
)
from executors.agent.runner.steps.secrets import resolve_job_secrets
from executors.agent.runner.steps.shared_lines import (
    release_lines_on_ssh_host,
    report_lines_of_ended_job,
    set_line_runner,
)
from executors.agent.runner.steps.speed import measure_machine_speed
from executors.agent.runner.steps.start_lease import acquire_full_job_lease
from executors.agent.runner.steps.step import JobContext, JobOutcome, PreparedJob
from executors.agent.runner.steps.torch_checks import record_torch_build

#: Steps that run in order before the job process starts. Each may raise JobPreparationCancelled, JobStartError or
#: OSError.
PRE_RUN_STEPS: tuple[Callable[[JobContext, PreparedJob], Awaitable[None]], ...] = (
    fail_if_job_template_missing,
    release_lines_on_ssh_host,
    resolve_job_secrets,
    fetch_inputs,
    fetch_and_build_project_code,
    prepare_version_match_engines,
    discard_local_checkpoint,
    build_player_directories,
    restore_checkpoint,
    measure_machine_speed,
    wait_at_gang_start_barrier,
    confirm_restart_with_cluster,
    acquire_full_job_lease,
    create_job_dir,
    report_resumption,
    exclude_inherited_training_losses,
    set_command,
    set_line_runner,
    announce_command_start,
)
#: Steps that run in order after the job process has exited.
POST_RUN_STEPS: tuple[Callable[[JobContext, JobOutcome], Awaitable[None]], ...] = (
    collect_job_outputs,
    record_losses,
    set_job_outcome,
    attribute_killed_shim,
    adjust_gang_member_outcome,
    discard_cache_after_repeated_failures,
    schedule_local_restart,
    charge_recurring_machine_error,
    reject_duplicate_games,
    publish_job_result,
    record_torch_build,
    report_lines_of_ended_job,
    save_checkpoint_after_failure,
    store_command_results,
    upload_outputs_before_reporting,
    delay_report_of_peer_error,
)

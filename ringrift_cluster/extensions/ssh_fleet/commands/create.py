"""The arguments and output of `fleet create`, which deploys a new cluster over SSH."""

from __future__ import annotations

import dataclasses
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from click.exceptions import Exit
from msgspec.structs import replace

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_INTERRUPTED, EXIT_REFUSED, EXIT_UNAVAILABLE, fail
from ringrift_cluster.cli.render.format import get_first_line
from ringrift_cluster.cli.render.output import emit, print_warnings
from ringrift_cluster.cli.render.suggested_commands import add_given_options
from ringrift_cluster.client import Client, ClientError, Unreachable
from ringrift_cluster.client.defaults import SavedClusterDirectory, build_other_cluster_env_warning
from ringrift_cluster.extensions.ssh_fleet.commands.local_run import (
    LocalRun,
    back_up_local_run,
    choose_local_run,
    delete_temporary_backup,
    find_local_run,
)
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import parse_node_settings
from ringrift_cluster.extensions.ssh_fleet.machines import (
    NamedMachine,
    resolve_machine_arguments,
)
from ringrift_cluster.extensions.ssh_fleet.project_packages import list_package_warnings
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.workflows.carry_over import (
    CarriedRun,
    carry_over_run,
    forget_unstarted_run,
    read_carried_run,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.create import (
    CreatedCluster,
    NewClusterPlan,
    deploy_new_cluster,
    describe_created_cluster,
    plan_new_cluster,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.job_check import WAIT_S, JobCheck, check_jobs
from ringrift_cluster.fleet import hosts_file
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.fleet.unfinished_creation import get_unfinished_marker_path
from ringrift_cluster.protocol.fleet import Fleet, MachineView


def run_create_command(
    runner: MachineRunner,
    hosts: list[str],
    *,
    hosts_path: Path | None,
    voter_addresses: str,
    settings: list[str],
    extra: str,
    carry_over: bool | None,
    as_json: bool,
) -> None:
    """Create a cluster, or finish creating one. Exit with code 1 if a voter is missing or the jobs fail."""
    cluster_files = SavedClusterDirectory.for_current_user()
    targets = _resolve_voter_machines(hosts, hosts_path)
    try:
        overrides = parse_node_settings(settings, validate=True)
    except ValueError as error:
        raise InvalidFleetInputError.from_error(error) from error
    plan = plan_new_cluster(runner, cluster_files, targets, voter_addresses, overrides, extra)
    carried_run = read_carried_run(cluster_files)
    local_run = _choose_run(cluster_files, carried_run, carry_over, as_json=as_json)
    if run := carried_run or local_run:
        extras = dict.fromkeys(name.strip() for name in [*extra.split(","), run.extra])
        plan = dataclasses.replace(plan, extras=",".join(filter(None, extras)))
    if local_run:
        print_warnings(*list_package_warnings(local_run.state))
    try:
        if local_run or (carried_run and not carried_run.is_finished):
            cluster = _create_from_local_run(runner, plan)
        else:
            cluster = deploy_new_cluster(runner, plan, partial(_connect_to_cluster, cluster_files))
    except KeyboardInterrupt:
        message = "interrupted, so the creation of the cluster is unfinished; to finish it, run the same command again."
        raise fail(message, EXIT_INTERRUPTED) from None
    if not cluster.missing:
        get_unfinished_marker_path(cluster_files).unlink(missing_ok=True)
        with suppress(OSError):  # An entry that remains still has the right key.
            runner.accepted_host_keys.mark_as_recorded(plan.targets)
    if cluster.carried_over:
        cluster = replace(cluster, jobs=_check_carried_jobs(runner, plan, is_training=bool(cluster.training)))
    emit(replace(cluster, next=add_given_options(cluster.next)), as_json, format_created_cluster)
    if cluster.missing or (cluster.jobs and cluster.jobs.state == "failing"):
        raise Exit(EXIT_REFUSED)


def _check_carried_jobs(runner: MachineRunner, plan: NewClusterPlan, *, is_training: bool) -> JobCheck:
    """Wait for the first jobs. The cluster is complete, so neither Ctrl-C nor a failed request fails the command."""
    with _connect_to_cluster(plan.cluster_files) as client:
        try:
            if is_training:
                runner.reporter.report_notice(f"waiting up to {WAIT_S:g} s for the first jobs; press Ctrl-C to skip")
            return check_jobs(client, [target.name for target in plan.targets])
        except ClientError as error:
            runner.reporter.report_notice(f"warning: cannot check the jobs: {error}")
        except KeyboardInterrupt:
            runner.reporter.report_notice("stopped waiting; the jobs continue")
    return JobCheck("unknown")


def _choose_run(
    cluster_files: SavedClusterDirectory, carried_run: CarriedRun | None, carry_over: bool | None, *, as_json: bool
) -> LocalRun | None:
    """Return the local run if this command begins to carry it over. Raises InvalidFleetInputError."""
    if carried_run is not None:
        if carry_over is False:
            raise InvalidFleetInputError(
                f"the cluster in {cluster_files.folder} is created from the local run in {carried_run.data_dir}; omit "
                "--no-carry-over to finish it, or set RINGRIFT_HOME to a new directory to create another cluster."
            )
        return None
    if cluster_files.voter_list_path.exists() or cluster_files.read_api_addresses():
        if carry_over:
            raise InvalidFleetInputError(
                f"--carry-over needs a new cluster, but {cluster_files.folder} already belongs to one; set "
                "RINGRIFT_HOME to a new directory and name other machines, or uninstall that cluster and delete the "
                "directory."
            )
        return None
    forget_unstarted_run(cluster_files)
    return choose_local_run(carry_over, as_json=as_json)


def _create_from_local_run(runner: MachineRunner, plan: NewClusterPlan) -> CreatedCluster:
    cluster_files = plan.cluster_files

    def access_as_root() -> CliContext:
        return CliContext(cluster_files.read_api_addresses(), token_file=cluster_files.root_token_path)

    missing_names = carry_over_run(runner, plan, lambda: back_up_local_run(find_local_run()), access_as_root)
    run = read_carried_run(cluster_files)
    assert run is not None
    delete_temporary_backup(Path(run.data_dir))
    with _connect_to_cluster(cluster_files) as client:
        views = client.configs().configs
        return replace(
            describe_created_cluster(client, plan, missing_names),
            carried_over=run.data_dir,
            training=[view.config for view in views if view.enabled and not (view.paused or view.parent)],
        )


def _resolve_voter_machines(hosts: list[str], hosts_path: Path | None) -> list[NamedMachine]:
    """Resolve the machines given on the command line. Raises InvalidFleetInputError."""
    machines = hosts_file.read_hosts_file(hosts_path).machines if hosts_path else {}
    fleet = Fleet([MachineView(name, machine, 0, "", "", "", False) for name, machine in machines.items()], [])
    return resolve_machine_arguments(hosts, fleet)


@contextmanager
def _connect_to_cluster(cluster_files: SavedClusterDirectory) -> Iterator[Client]:
    """Connect to the running cluster, using the root token until the operator has a personal token."""
    token_file = None if cluster_files.operator_token_path.exists() else cluster_files.root_token_path
    with CliContext(cluster_files.read_api_addresses(), token_file=token_file).connect() as client:
        try:
            yield client
        except Unreachable as error:
            raise fail(
                f"cannot reach the voters: {error}; start them with `ringrift-node fleet start`, or check that their"
                " ports are open to this machine, then run this command again.",
                EXIT_UNAVAILABLE,
            ) from error


def format_created_cluster(cluster: CreatedCluster) -> Iterator[str]:
    missing_names = ", ".join(cluster.missing)
    yield ""
    yield f"The cluster is running without {missing_names}." if cluster.missing else "The cluster is running."
    yield ""
    yield f"Dashboard: {cluster.page}"
    yield f"Token:     {_abbreviate_home_directory(cluster.token_file)}  (enter its contents in the dashboard)"
    browser_ca = _abbreviate_home_directory(cluster.browser_ca)
    yield f"Trust:     import {browser_ca} into your browser as a certificate authority"
    yield "           (it is valid only for these voters)"
    yield f"Next:      {cluster.next}"
    if cluster.carried_over:
        advice = "nothing, because every config is paused; run `ringrift-node resume CONFIG`"
        yield f"Training:  {', '.join(cluster.training) or advice}"
        if cluster.jobs:
            yield from _format_job_check(cluster.jobs)
        yield ""
        yield f"Commands now use this cluster, and no longer {_abbreviate_home_directory(cluster.carried_over)}."
    if warning := build_other_cluster_env_warning():
        yield f"! {warning}"
    if cluster.missing:
        yield ""
        yield f"{missing_names}: fix the errors above and run this command again"
    for name in cluster.down:
        yield f"{name} is down; start it with `ringrift-node fleet start {name}`"


def _format_job_check(check: JobCheck) -> Iterator[str]:
    summaries = {
        "working": "working",
        "failing": "FAILING; fix the errors below. The cluster is complete, so do not repeat this command.",
        "unknown": "not known yet whether they work; check later with `ringrift-node status`",
    }
    yield f"Jobs:      {summaries[check.state]}"
    for config in dict.fromkeys(stage.config for stage in check.stages):
        for state, label in (("working", "succeeded"), ("unknown", "no result yet")):
            if names := [stage.stage for stage in check.stages if (stage.config, stage.state) == (config, state)]:
                yield f"           {config}: {label}: {', '.join(names)}"
    for stage in check.stages:
        if stage.state == "failing":
            yield f"           {stage.config}: {stage.stage} failed; see `ringrift-node logs {stage.job}`"
            yield " " * 13 + get_first_line(stage.error)
    for alert in check.alerts:
        yield f"Alert:     {textwrap.indent(alert, ' ' * 11).lstrip()}"


def _abbreviate_home_directory(path: str) -> str:
    """Abbreviate the home directory in a path to `~`."""
    home = f"{Path.home()}/"
    return f"~/{path.removeprefix(home)}" if path.startswith(home) else path

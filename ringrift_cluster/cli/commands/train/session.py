"""Runs `train`: starts or resumes the training, follows it, and stops the parts that it has started."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from ringrift_cluster.cli.commands.train.cluster import LocalNode, find_cluster, run_local_node
from ringrift_cluster.cli.commands.train.targets import TrainingTarget
from ringrift_cluster.cli.commands.train.view import TrainingView, fetch_rows, format_summary, print_timed_line
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, exit_code_for_error, fail
from ringrift_cluster.cli.core.interrupts import treat_termination_as_interrupt
from ringrift_cluster.cli.render.configs import format_pause
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.cli.render.styles import Style
from ringrift_cluster.cli.render.table import Fields
from ringrift_cluster.client import Client, ClientError, Conflict, Invalid, NotFound, Refused, Unavailable, Unreachable
from ringrift_cluster.protocol.base import ALL_ROWS
from ringrift_cluster.protocol.configs import ConfigView
from statemachine.commands.jobs import StopJob
from statemachine.origins import is_pipeline_item

REFRESH_INTERVAL_S = 1.0
PAUSE_REASON = "`train` was stopped"


def run_training_session(call: CliContext, training_target: TrainingTarget) -> None:
    cluster = find_cluster(call)
    training_target.check(is_cluster_new=not isinstance(cluster, str) and cluster.is_new)
    with ExitStack() as cleanups:
        cleanups.enter_context(treat_termination_as_interrupt())
        node = None if isinstance(cluster, str) else cleanups.enter_context(run_local_node(cluster))
        call = cleanups.enter_context(replace(call, api=cluster if isinstance(cluster, str) else cluster.url))
        _train_on_cluster(call, training_target, node)


def _train_on_cluster(call: CliContext, target: TrainingTarget, node: LocalNode | None) -> None:
    client = call.client
    _connect_to_cluster(call)
    last_seq = max((event.seq for event in client.events(last=1)), default=0)
    first_url = client.session.current_url
    configs = earlier_configs = target.find_configs(client)
    # The configs that this command has created or resumed. Any other config belongs to whoever started it.
    started_configs: set[str] = set()
    try:
        with suppress(KeyboardInterrupt):
            try:
                started_configs.update(target.create_or_update_configs(call))
            except KeyboardInterrupt:
                # Ctrl-C can arrive after a new config has started to train.
                started_configs.update(set(target.find_configs(client)) - set(earlier_configs))
                raise
            finally:
                configs = target.find_configs(client)
            _resume_configs(client, configs, started_configs)
            _print_greeting(call, node, configs, is_watching=node is None and not started_configs)
            _follow_training(TrainingView(client, configs, last_seq), node)
    finally:
        if node is None:
            _stop_training(client, sorted(started_configs), stops_jobs=True)
        elif node.is_running:
            # The training of every config has started with the node.
            _stop_training(client, configs, stops_jobs=False)
    if not configs:
        raise KeyboardInterrupt
    # An unreachable cluster has already been reported, and the state of its configs is unknown.
    with suppress(ClientError), client.session.without_retries():
        _print_final_state(call, target, configs, node, first_url)


def _print_final_state(
    call: CliContext, target: TrainingTarget, configs: Sequence[str], node: LocalNode | None, first_url: str
) -> None:
    client = call.client
    for row in fetch_rows(client, configs):
        print_text(format_summary(row))
    if node is not None and (other_configs := _list_other_training_configs(client, configs)):
        print_text(f"The local node stops too, and with it the training of {', '.join(other_configs)}.")
    views = [view for view in client.configs().configs if view.config in configs]
    api_option = _format_api_option(call, first_url)
    for view in views:
        if _is_paused_at_limit(view):
            print_text(_describe_reached_limit(view, api_option))
        elif not view.paused:
            print_text(
                f"{view.config} keeps training. To stop it, run `ringrift-node pause {view.config}{api_option}`."
            )
    if any(view.paused and not _is_paused_at_limit(view) for view in views):
        command = f"ringrift-node train {shlex.quote(target.text)}{api_option}"
        print_text(f"Training is paused. To continue, run `{command}`.")


def _format_api_option(call: CliContext, first_url: str) -> str:
    """Return the option that a suggested command needs if the only configured node has failed, or an empty string."""
    current_url = call.client.session.current_url
    has_alternatives = "," in call.api
    return "" if has_alternatives or current_url == first_url else f" --api {shlex.quote(current_url)}"


def _is_paused_at_limit(view: ConfigView) -> bool:
    return view.paused and bool(view.limits) and not view.paused_by


def _describe_reached_limit(view: ConfigView, api_option: str = "") -> str:
    command = f"ringrift-node resume {view.config}{api_option}"
    return f"{view.config} was {format_pause(view)}. To remove the limit, run `{command}` while the node runs."


def _connect_to_cluster(call: CliContext) -> None:
    """Learn the other voters, so that the command outlives the node that it contacts first."""
    try:
        voters = call.client.voters().voters
    except (NotFound, Invalid) as error:
        raise fail(
            f"the server at {call.api} is not a node ({error}); stop it, or set RINGRIFT_PORT to a free port.",
            EXIT_UNAVAILABLE,
        ) from error
    call.client.session.add_fallback_addresses(voter.address for voter in voters)


def _resume_configs(client: Client, configs: Sequence[str], started_configs: set[str]) -> None:
    """Resume the paused configs and add them to `started_configs`. Skip those at a limit, which resuming removes."""
    for view in client.configs().configs:
        if view.config not in configs or not view.paused:
            continue
        if _is_paused_at_limit(view):
            print_text(_describe_reached_limit(view))
            continue
        # The config is added first, because Ctrl-C can arrive before the response.
        started_configs.add(view.config)
        if not client.config_resume(view.config, by="cli").changed:
            started_configs.remove(view.config)


def _list_other_training_configs(client: Client, configs: Sequence[str]) -> list[str]:
    views = client.configs().configs
    return [
        view.config for view in views if view.enabled and not (view.paused or view.parent or view.config in configs)
    ]


def _print_greeting(call: CliContext, node: LocalNode | None, configs: Sequence[str], *, is_watching: bool) -> None:
    fields = {
        "Dashboard": call.client.session.current_url,
        "Data": node and str(node.plan.data_dir),
        "Also training": node and _list_other_training_configs(call.client, configs),
    }
    effect = "stop watching" if is_watching else "stop the training"
    call.emit(None, lambda _: ["", Fields(fields), f"Press Ctrl-C to {effect}.", ""])


def _follow_training(view: TrainingView, node: LocalNode | None) -> None:
    """Refresh the view until KeyboardInterrupt. An outage does not end the command, because training survives it."""
    is_available = True
    with show_progress() as show_lines:
        while True:
            if node is not None:
                node.exit_if_stopped()
            try:
                view.refresh(show_lines)
            except (Unreachable, Unavailable) as error:
                show_lines("", "waiting for the cluster")
                if is_available:
                    print_timed_line(f"The cluster is unavailable: {error}", Style.WARNING)
                is_available = False
            else:
                if not is_available:
                    print_timed_line("The cluster is available again")
                is_available = True
            # Progress counters change without an event, so the view is redrawn at an interval.
            time.sleep(REFRESH_INTERVAL_S)


def _stop_training(client: Client, configs: Sequence[str], *, stops_jobs: bool) -> None:
    """Pause configs, so that a later run of the node does not train them unasked. A local node stops its own jobs."""
    for config in configs:
        try:
            with show_progress(f"pausing {config}"):
                client.config_pause(config, PAUSE_REASON, by="cli")
            if stops_jobs:
                _stop_pipeline_jobs(client, config)
        except ClientError as error:
            raise fail(
                f"cannot pause {config}: {error}. It may still be training; run `ringrift-node pause {config}` later.",
                exit_code_for_error(error),
            ) from error


def _stop_pipeline_jobs(client: Client, config: str) -> None:
    """Ask the jobs to save their results and exit. A pause alone would let them finish."""
    for job in client.jobs(config=config, limit=ALL_ROWS).active_jobs:
        # The job may have ended in the meantime.
        with suppress(Refused, Conflict, NotFound):
            if is_pipeline_item(client.work(job.work).work):
                request = StopJob(job.job, job.fence, PAUSE_REASON)
                client.run(client.session.send_command("/work/stop", request))

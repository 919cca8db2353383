"""Runs `train`: starts or resumes the training, follows it, and stops the parts that it has started."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from ringrift_cluster.cli.commands.train.cluster import LocalNode, find_cluster, is_cluster_configured, run_local_node
from ringrift_cluster.cli.commands.train.devices import exit_unless_local_gpu_works
from ringrift_cluster.cli.commands.train.messages import SessionMessages, list_views
from ringrift_cluster.cli.commands.train.targets import TrainingTarget
from ringrift_cluster.cli.commands.train.view import TrainingView, is_paused_at_limit, print_timed_line
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, exit_code_for_error, fail
from ringrift_cluster.cli.core.interrupts import Terminated, treat_termination_as_interrupt
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.cli.render.styles import Style
from ringrift_cluster.client import Client, ClientError, Conflict, Invalid, NotFound, Refused, Unavailable, Unreachable
from ringrift_cluster.protocol.base import ALL_ROWS
from ringrift_cluster.protocol.configs import PAUSED_BY_TRAIN
from statemachine.commands.jobs import StopJob
from statemachine.origins import is_pipeline_item

REFRESH_INTERVAL_S = 1.0
PAUSE_REASON = "`train` was stopped"


def run_training_session(call: CliContext, training_target: TrainingTarget) -> None:
    cluster = find_cluster(call)
    training_target.check(is_cluster_new=not isinstance(cluster, str) and cluster.is_new)
    if training_target.gpu and not isinstance(cluster, str):
        exit_unless_local_gpu_works()
    with ExitStack() as cleanups:
        cleanups.enter_context(treat_termination_as_interrupt())
        node = None if isinstance(cluster, str) else cleanups.enter_context(run_local_node(cluster))
        call = cleanups.enter_context(replace(call, api=cluster if isinstance(cluster, str) else cluster.url))
        _train_on_cluster(call, training_target, node)


def _train_on_cluster(call: CliContext, target: TrainingTarget, node: LocalNode | None) -> None:
    client = call.client
    _connect_to_cluster(call)
    if target.gpu and node is None and _is_single_local_node(call):
        exit_unless_local_gpu_works()
    last_seq = max((event.seq for event in client.events(last=1)), default=0)
    messages = SessionMessages(call, target, node, client.session.current_url)
    configs = earlier_configs = target.find_configs(client)
    # The configs that this command has created or resumed. Any other config belongs to whoever started it.
    started_configs: set[str] = set()
    was_ctrl_c_pressed = False
    try:
        try:
            created_configs = target.create_or_update_configs(call)
            started_configs.update(created_configs)
        except KeyboardInterrupt:
            # Ctrl-C can arrive after a new config has started to train.
            started_configs.update(set(target.find_configs(client)) - set(earlier_configs))
            raise
        finally:
            configs = target.find_configs(client)
        _resume_configs(messages, configs, target.limits, started_configs)
        messages.print_greeting(configs, created_configs, is_watching=node is None and not started_configs)
        _follow_training(TrainingView(client, configs, last_seq), node, ends_at_limit=bool(target.limits))
    except KeyboardInterrupt as interruption:
        was_ctrl_c_pressed = not isinstance(interruption, Terminated)
    finally:
        if node is None and was_ctrl_c_pressed:
            _stop_training(client, sorted(started_configs), stops_jobs=True)
        elif node is not None and node.is_running:
            # The training of every config has started with the node.
            _stop_training(client, configs, stops_jobs=False)
    if not configs:
        raise KeyboardInterrupt
    # An unreachable cluster has already been reported, and a terminal that has been closed refuses any output.
    with suppress(ClientError, OSError), client.session.without_retries():
        messages.print_farewell(configs)


def _is_single_local_node(call: CliContext) -> bool:
    """In any other cluster, this machine's GPUs say nothing about the nodes, and a GPU node may join later."""
    return not is_cluster_configured(call) and call.client.status().total_peers == 1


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


def _resume_configs(
    messages: SessionMessages, configs: Sequence[str], limits: Mapping[str, str], started_configs: set[str]
) -> None:
    """Resume the paused configs and add them to `started_configs`. Only a new limit replaces a reached limit."""
    client = messages.call.client
    for view in list_views(client, configs):
        if not view.paused:
            if limits:
                client.config_set(view.config, limits, by="cli")
        elif is_paused_at_limit(view) and not limits:
            messages.print_reached_limit(view)
        else:
            # The config is added first, because Ctrl-C can arrive before the response.
            started_configs.add(view.config)
            if not client.config_resume(view.config, limits, by="cli").changed:
                started_configs.remove(view.config)


def _follow_training(view: TrainingView, node: LocalNode | None, *, ends_at_limit: bool) -> None:
    """Refresh the view until KeyboardInterrupt. An outage does not end the command, because training survives it."""
    is_available = True
    with show_progress() as show_lines:
        while True:
            if node is not None:
                node.exit_if_stopped()
            try:
                is_finished = ends_at_limit and view.has_finished_at_limit()
                view.refresh(show_lines)
            except (Unreachable, Unavailable) as error:
                if node is not None:
                    node.exit_if_stopped()
                show_lines("", "waiting for the cluster")
                if is_available:
                    print_timed_line(f"The cluster is unavailable: {error}", Style.WARNING)
                is_available = False
            else:
                if not is_available:
                    print_timed_line("The cluster is available again")
                if is_finished:
                    return
                is_available = True
            # Progress counters change without an event, so the view is redrawn at an interval.
            time.sleep(REFRESH_INTERVAL_S)


def _stop_training(client: Client, configs: Sequence[str], *, stops_jobs: bool) -> None:
    """Pause configs, so that a later run of the node does not train them unasked. A local node stops its own jobs."""
    for config in configs:
        try:
            with show_progress(f"pausing {config}"):
                client.config_pause(config, PAUSE_REASON, by=PAUSED_BY_TRAIN)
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

"""Runs `train`: starts or resumes the training, follows it, and stops the parts that it has started."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from ringrift_cluster.cli.commands.train.cluster import LocalNode, find_cluster, run_local_node
from ringrift_cluster.cli.commands.train.targets import TrainingTarget
from ringrift_cluster.cli.commands.train.view import TrainingView, format_summary, print_timed_line
from ringrift_cluster.cli.core.context import CliContext, exit_code_for_error, fail
from ringrift_cluster.cli.core.interrupts import catch_termination_signals, treat_termination_as_interrupt
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.cli.render.styles import Style
from ringrift_cluster.cli.render.table import Fields
from ringrift_cluster.client import Client, ClientError, Conflict, NotFound, Refused, Unavailable, Unreachable
from ringrift_cluster.protocol.base import ALL_ROWS
from statemachine.commands.jobs import StopJob
from statemachine.origins import is_pipeline_item

REFRESH_INTERVAL_S, SIGNAL_CHECKS_PER_REFRESH = 1.0, 10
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
    last_seq = max((event.seq for event in client.events(last=1)), default=0)
    is_paused = {view.config: bool(view.paused) for view in client.configs().configs}
    configs = target.find_or_create_configs(call, set(is_paused))
    started_configs = [config for config in configs if node is not None or is_paused.get(config, True)]
    view = TrainingView(client, configs, last_seq)
    try:
        with catch_termination_signals() as is_interrupted:
            for config in filter(is_paused.get, configs):
                client.config_resume(config, by="cli")
            _print_greeting(call, node, started_configs)
            _follow_training(view, node, is_interrupted)
    finally:
        if node is None or node.is_running:
            _stop_training(client, started_configs, stops_jobs=node is None)
    with suppress(ClientError), client.session.without_retries():
        for row in view.fetch_rows():
            print_text(format_summary(row))
    if started_configs:
        print_text(f"Training is paused. To continue, run `ringrift-node train {shlex.quote(target.text)}`.")
    for config in (config for config in configs if config not in started_configs):
        print_text(f"{config} was already training, and continues. To stop it, run `ringrift-node pause {config}`.")


def _print_greeting(call: CliContext, node: LocalNode | None, started_configs: Sequence[str]) -> None:
    fields = Fields({"Dashboard": call.client.session.current_url, "Data": node and str(node.plan.data_dir)})
    effect = "stop the training" if started_configs else "stop watching"
    call.emit(None, lambda _: ["", fields, f"Press Ctrl-C to {effect}.", ""])


def _follow_training(view: TrainingView, node: LocalNode | None, is_interrupted: Callable[[], bool]) -> None:
    """Refresh the view until a signal arrives. An outage does not end the command, because training survives it."""
    is_available = True
    with show_progress() as show_lines:
        while not is_interrupted():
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
            for _ in range(SIGNAL_CHECKS_PER_REFRESH):
                if not is_interrupted():
                    time.sleep(REFRESH_INTERVAL_S / SIGNAL_CHECKS_PER_REFRESH)


def _stop_training(client: Client, configs: Sequence[str], *, stops_jobs: bool) -> None:
    """Pause configs, so that a later run of the node does not train them unasked. A local node stops its own jobs."""
    for config in configs:
        try:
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

"""Scenarios about sweeps whose lines share jobs."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands.sweeps import AddLines, SweepLine
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.schema.work import OPEN_WORK
from statemachine.types import Needs
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.scenario import RETENTION
from tests.simulation.cluster.sweep_lines import LineRun, break_line_on_node, write_line
from tests.simulation.cluster.units import GIB, HOUR_MS, MINUTE_MS
from tests.support.deletions import confirm_deletion

LINE_COUNT = 60


def _start_sweep(run: DirectedRun, long_lines: tuple[int, ...] = (), *, has_faulty_node: bool = False) -> None:
    """Queue lines for two GPUs. Every seventh line fails, and every third one has results."""
    run.start_cluster()
    lines = tuple(
        SweepLine(
            number, write_line(900 if number in long_lines else 20, int(number % 7 == 0), writes_file=number % 3 == 0)
        )
        for number in range(1, LINE_COUNT + 1)
    )
    if has_faulty_node:
        node = min(name for name, peer in run.state.peers.items() if peer.facts.gpus)
        lines = tuple(SweepLine(line.number, break_line_on_node(line.text, node)) for line in lines)
    run.send(AddLines("grid", lines, HOUR_MS, needs=Needs(gpus=1)))


def _wait_for_shared_job(run: DirectedRun) -> LineRun:
    runs = run.agents.lines.runs
    return run.wait_until(
        lambda: next((job for job in runs.values() if job.is_running and 1 < job.started_count < len(job.lines)), None)
    )


def _require_all_outcomes(run: DirectedRun) -> None:
    run.wait_until(lambda: all(item.status not in OPEN_WORK for item in run.state.work.values()))
    statuses = [run.state.work[f"grid-{number}"].status for number in range(1, LINE_COUNT + 1)]
    assert statuses == ["completed" if number % 7 else "failed" for number in range(1, LINE_COUNT + 1)]


def run_long_line_among_short_ones(run: DirectedRun) -> None:
    _start_sweep(run, long_lines=(6,))
    _require_all_outcomes(run)


def run_sweep_with_faulty_node(run: DirectedRun) -> None:
    _start_sweep(run, has_faulty_node=True)
    run.wait_until(lambda: any(alert.kind == "node_fails_sweep" for alert in find_state_alerts(run.state)))
    _require_all_outcomes(run)


def interrupt_shared_jobs(run: DirectedRun) -> None:
    _start_sweep(run)
    machine = _wait_for_shared_job(run).machine
    machine.power_off()
    machine.power_on()
    run.run_for(minutes=1)
    name = _wait_for_shared_job(run).lines[-1].work
    run.send(CancelWork(name))
    run.run_for(minutes=1)
    run.send(RetryWork(name))
    _require_all_outcomes(run)


def keep_and_delete_sweep(run: DirectedRun) -> None:
    """The lines run on the voter, which is the only storage node."""
    run.start_cluster()
    lines = tuple(SweepLine(number, write_line(20, 0, writes_file=True)) for number in range(1, 9))
    run.send(AddLines("grid", lines, HOUR_MS, needs=Needs(peers=("voter",))))
    run.run_for(minutes=RETENTION.work_ms // MINUTE_MS + 20)
    run.send(confirm_deletion(run.state, "sweep/grid"))
    run.run_for(minutes=40)


def fill_store_with_results(run: DirectedRun) -> None:
    run.start_cluster()
    run.world.machines["voter"].quota_bytes = 20 * GIB
    run.agents.lines.archive_bytes = GIB
    run.add_config()
    lines = tuple(SweepLine(number, write_line(200, 0, writes_file=True)) for number in range(1, 12))
    for sweep in ("first", "second"):
        run.send(AddLines(sweep, lines, HOUR_MS, needs=Needs(peers=("gpu-1",), gpus=1), priority=900))
        run.wait_until(
            lambda sweep=sweep: (
                not run.state.index.group(sweep, "")
                or any(alert.kind == "store_full" for alert in find_state_alerts(run.state))
            )
        )
    run.wait_for_models(2)
    assert run.state.index.group("second", "")
    run.send(confirm_deletion(run.state, "sweep/first"))
    run.wait_until(lambda: not run.state.index.group("second", ""))

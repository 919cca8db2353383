"""Checks what a running node's service gives its jobs: a home directory, and time to save at a shutdown."""

from __future__ import annotations

import os
import re
from pathlib import Path

from executors.machine import systemd
from ringrift_cluster.fleet.systemd_unit import UNIT_STOP_TIMEOUT_S
from statemachine.conditions import Condition, Severity

_SECONDS_BY_UNIT = {"s": 1, "min": 60, "h": 3_600, "d": 86_400, "w": 604_800}


def check_home_directory() -> Condition:
    home = os.environ.get("HOME", "")
    if os.access(home, os.W_OK | os.X_OK) and Path(home).is_dir():
        return Condition("home", f"{home} is writable", severity=Severity.OK)
    problem = f"the home directory {home} is missing or read-only" if home else "HOME is not set"
    remedy = (
        "start the node with a writable directory in HOME; to renew a systemd unit, run `ringrift-node fleet update "
        "--restart`, or install the output of `ringrift-node cluster examples ringrift-node.service`"
    )
    return Condition("home", f"{problem}, so jobs and builds cannot write their caches", remedy)


async def check_graceful_shutdown() -> Condition:
    unit = systemd.find_own_service()
    # The node may be in another program's service, such as cron's. Without D-Bus, the main process is unknown.
    if not unit or await _read_unit_property(unit, "MainPID") not in ("", str(os.getpid())):
        return Condition("shutdown", "the node is not the main process of a systemd service", severity=Severity.SKIPPED)
    if warning := await _check_unit_settings(unit):
        return warning
    if systemd.is_under_user_manager():
        return await _check_user_manager_timeout()
    if await systemd.query_systemctl("is-system-running") in ("", "unknown", "offline"):
        cause = "`systemctl is-system-running` fails, so the node cannot save its jobs when the machine shuts down"
        return Condition("shutdown", cause, "install and start D-Bus (the package dbus)")
    return Condition("shutdown", "the node can recognize a shutdown of the machine", severity=Severity.OK)


def _build_scope_options() -> list[str]:
    return ["--user"] if systemd.is_under_user_manager() else []


async def _read_unit_property(unit: str, name: str) -> str:
    return await systemd.query_systemctl(*_build_scope_options(), "show", f"--property={name}", "--value", unit)


async def _check_unit_settings(unit: str) -> Condition | None:
    """Return a warning if the node's own unit signals the jobs, or kills the node before they have saved."""
    kill_mode = await _read_unit_property(unit, "KillMode")
    timeout = await _read_unit_property(unit, "TimeoutStopUSec")
    if kill_mode not in ("control-group", "mixed") and (not timeout or _is_long_enough(timeout)):
        return None
    cause = f"{unit} has KillMode={kill_mode} and the stop timeout {timeout}, so systemd can kill jobs before they save"
    edit_command = " ".join(["systemctl", *_build_scope_options(), "edit", unit])
    remedy = f"set KillMode=process and TimeoutStopSec={UNIT_STOP_TIMEOUT_S} with `{edit_command}`"
    return Condition("shutdown", cause, remedy)


def _is_long_enough(timeout: str) -> bool:
    """Return whether a stop timeout, such as `1min 30s`, lets jobs save and upload their checkpoints."""
    parts = re.findall(r"([0-9.]+)([a-z]+)", timeout)
    timeout_s = sum(float(amount) * _SECONDS_BY_UNIT.get(name, 0) for amount, name in parts)
    return timeout == "infinity" or timeout_s >= UNIT_STOP_TIMEOUT_S


async def _check_user_manager_timeout() -> Condition:
    """The timeout of a user's instance of systemd limits the timeouts of its units. Ubuntu sets it to 5 seconds."""
    unit = f"user@{os.getuid()}.service"
    timeout = await systemd.query_systemctl("show", "--property=TimeoutStopUSec", "--value", unit)
    if not timeout:
        return Condition("shutdown", f"cannot read the stop timeout of {unit}", severity=Severity.SKIPPED)
    cause = f"the stop timeout of {unit} is {timeout}"
    if _is_long_enough(timeout):
        return Condition("shutdown", cause, severity=Severity.OK)
    # Drop-ins apply in alphabetical order, so the override.conf of `systemctl edit` loses to Ubuntu's timeout.conf.
    directory = f"/etc/systemd/system/{unit}.d"
    remedy = (
        f"run as root: mkdir -p {directory} && printf '[Service]\\nTimeoutStopSec={UNIT_STOP_TIMEOUT_S}\\n' "
        f"> {directory}/zz-ringrift.conf && systemctl daemon-reload"
    )
    cause += f", but jobs can need {UNIT_STOP_TIMEOUT_S} s to save and upload checkpoints when the machine shuts down"
    return Condition("shutdown", cause, remedy)

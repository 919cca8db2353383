"""The definition of a node's systemd unit. `make reference` writes deploy/ringrift-node.service from it.

This module is sent to machines with `node_service`, so it uses only the Python 3.10 standard library.
"""

from __future__ import annotations

#: The default grace period of a job, the upload of its checkpoint, and a margin.
UNIT_STOP_TIMEOUT_S = 120

_UNIT = """\
[Unit]
Description={description}
{dependencies}\
StartLimitIntervalSec=300
StartLimitBurst=10

[Service]
Type=exec
ExecStart={command}
SyslogIdentifier=ringrift-node
Restart=on-failure
RestartSec=2
# Exit codes 2 and 70 indicate an error that a restart cannot fix; see the node log. Codes 130 and 143 indicate that
# a second signal forced the node to exit. The node is restarted after any other failure, including exit code 75.
RestartPreventExitStatus=2 70 130 143
# By default, systemd treats termination by these signals as a clean exit and would not restart the node.
RestartForceExitStatus=SIGHUP SIGPIPE
# Signal only the node process. Jobs survive a restart of the service. If the machine shuts down, the node stops them.
KillMode=process
# A node that stops its jobs waits for their grace period, 60 s by default, and up to 30 s for their checkpoints to be
# uploaded. Raise this timeout together with the grace period.
TimeoutStopSec={stop_timeout_s}
LimitNOFILE=65536
# By default, systemd would stop the unit when the out-of-memory (OOM) killer kills a job.
OOMPolicy=continue
{settings}
[Install]
WantedBy={target}
"""
#: A user's instance of systemd knows none of these units.
_SYSTEM_DEPENDENCIES = """\
# nvidia-persistenced loads the NVIDIA driver and creates its device files. systemd ignores it if it is not installed.
After=network-online.target nvidia-persistenced.service
# With NVSwitch, CUDA fails until the fabric manager has started.
After=nvidia-fabricmanager.service
Wants=network-online.target{wanted_driver}
# Units stop in reverse order. The node needs D-Bus to recognize a shutdown, and its mounts and VPN to save its jobs.
After=dbus.service remote-fs.target tailscaled.service
"""
_SYSTEM_SETTINGS = """\
# Protect the node from the OOM killer. The programs that the node runs do not inherit this protection.
OOMScoreAdjust=-500
# systemd sets HOME only if the unit names a user.
User={user}
"""
_FLEET_HEADER = "# `ringrift-node fleet update` overwrites this file. To change the unit, use `systemctl edit`.\n"
_MANUAL_HEADER = """\
# Runs one node of a ringrift cluster. Copy this file to /etc/systemd/system/, configure /etc/ringrift/node.toml
# (see node.example.toml), create the user (useradd --system ringrift), then run: systemctl enable --now ringrift-node
"""
_MANUAL_SETTINGS = """\
StateDirectory=ringrift ringrift-home
# The data directory contains keys, tokens and the environment variables of jobs.
StateDirectoryMode=0700
Environment=RINGRIFT_CONFIG=/etc/ringrift/node.toml
Environment=RINGRIFT_DATA_DIR=/var/lib/ringrift
# Jobs and builds write their caches to the home directory, but the sandbox makes /home read-only.
Environment=HOME=/var/lib/ringrift-home
# Load the remaining NVIDIA kernel modules after boot, because processes in this unit may not load modules.
# The "+" prefix runs the command as root outside the sandbox, and the "-" prefix ignores failures.
ExecStartPre=+-/usr/bin/nvidia-modprobe -u -c 0

NoNewPrivileges=yes
ProtectSystem=full
ProtectHome=read-only
PrivateTmp=no
ProtectKernelModules=yes
ProtectControlGroups=yes
RestrictSUIDSGID=yes
"""


def get_boot_target(*, is_system: bool) -> str:
    return "multi-user.target" if is_system else "default.target"


def render_fleet_unit(name: str, command: str, *, is_system: bool) -> str:
    """Return the system unit or the user unit that `fleet` installs. `command` is already escaped for systemd."""
    return _FLEET_HEADER + _UNIT.format(
        description=f"ringrift-cluster node {name}",
        # Without a sandbox, the node can load the driver itself.
        dependencies=_SYSTEM_DEPENDENCIES.format(wanted_driver="") if is_system else "",
        command=command,
        stop_timeout_s=UNIT_STOP_TIMEOUT_S,
        settings=_SYSTEM_SETTINGS.format(user="root") if is_system else "",
        target=get_boot_target(is_system=is_system),
    )


def render_manual_unit() -> str:
    """Return the sandboxed system unit for a deployment by hand."""
    return _MANUAL_HEADER + _UNIT.format(
        description="ringrift-cluster node",
        dependencies=_SYSTEM_DEPENDENCIES.format(wanted_driver=" nvidia-persistenced.service"),
        command="/opt/ringrift/venv/bin/ringrift-node serve",
        stop_timeout_s=UNIT_STOP_TIMEOUT_S,
        settings=_SYSTEM_SETTINGS.format(user="ringrift") + _MANUAL_SETTINGS,
        target=get_boot_target(is_system=True),
    )

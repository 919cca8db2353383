"""Fake systemd commands that manage one user's services and record their calls.

Marker files in their directory describe the machine: `lingering` (lingering is enabled), `may-linger` (logind lets the
user enable lingering), `kills` (user processes are killed at logout), `no-user` (there is no user instance of systemd),
`journal` (the journal is readable), `stopping` and `user-stopping` (the system or the user's instance shuts down), and
`no-bus` (the system instance is unreachable). The file `stop-timeout` holds the timeout of the user's instance, and
`unit-timeout` and `unit-kill-mode` the settings of a system unit; those of a user unit have the prefix `user-`.
"""

from __future__ import annotations

from pathlib import Path

_SYSTEMCTL = r"""#!/bin/sh
state=$(dirname "$0")
echo "systemctl $*" >>"$state/calls"
if [ "$1" = --user ]; then
    [ ! -e "$state/no-user" ] || exit 1
    shift
    scope=user-
elif [ -e "$state/no-bus" ]; then
    exit 1
fi
case "$*" in
is-system-running) if [ -e "$state/${scope}stopping" ]; then echo stopping; exit 1; else echo running; exit; fi ;;
*TimeoutStopUSec*user@*) exec cat "$state/stop-timeout" ;;
*TimeoutStopUSec*) exec cat "$state/${scope}unit-timeout" ;;
*KillMode*) exec cat "$state/${scope}unit-kill-mode" ;;
esac
for unit; do :; done
pid() { cat "$state/$unit.pid" 2>/dev/null || echo 0; }
lives() { [ "$(pid)" != 0 ] && kill -0 "$(pid)" 2>/dev/null; }
case $1 in
show) if lives; then pid; else echo 0; fi ;;
stop | restart)
    if lives; then kill "$(pid)"; fi
    while lives; do sleep 0.05; done
    ;;
esac
case $1 in
start | restart)
    # Quotes mean the same to a shell.
    command=$(sed -n 's/^ExecStart=//p' "$HOME/.config/systemd/user/$unit" | sed 's/%%/%/g; s/\$\$/\\$/g')
    said=/dev/null
    [ ! -e "$state/journal" ] || said=$state/journal
    eval "exec setsid $command" </dev/null >>"$said" 2>&1 &
    echo $! >"$state/$unit.pid"
    ;;
esac
"""
_LOGINCTL = r"""#!/bin/sh
state=$(dirname "$0")
echo "loginctl $*" >>"$state/calls"
answer() { if [ -e "$state/$2" ]; then echo "$1=yes"; else echo "$1=no"; fi; }
case "$*" in
enable-linger*) [ -e "$state/may-linger" ] && touch "$state/lingering" ;;
*Linger) answer Linger lingering ;;
*KillUserProcesses) answer KillUserProcesses kills ;;
esac
"""
_JOURNALCTL = r"""#!/bin/sh
cat "$(dirname "$0")/journal" 2>/dev/null && exit
echo "No journal files were opened due to insufficient permissions." >&2
exit 1
"""


def install_fake_systemd(folder: Path, *facts: str) -> Path:
    """Create the fake commands in a directory that the caller puts first on PATH."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in (("systemctl", _SYSTEMCTL), ("loginctl", _LOGINCTL), ("journalctl", _JOURNALCTL)):
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    for fact in facts:
        (folder / fact).touch()
    return folder

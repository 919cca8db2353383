"""The scripts of the jobs, for `Cluster.submit`."""

from __future__ import annotations

import shlex

from tests.external.containers.cluster import REPORT_PROGRESS

_SAVE_SLOWLY = f"""
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.system({REPORT_PROGRESS!r})
signal.sigwait([signal.SIGTERM])
signal_count = 1
while signal.sigtimedwait([signal.SIGTERM], 20):
    signal_count += 1
with open("checkpoint/signals", "w") as file:
    print(signal_count, file=file)
sys.exit(143)
"""
#: Needs 20 seconds after SIGTERM to save. The next job completes only with that checkpoint, and only after one signal.
SAVES_SLOWLY = f"""
[ -e checkpoint/signals ] || exec python3 -c {shlex.quote(_SAVE_SLOWLY)}
[ "$(cat checkpoint/signals)" = 1 ]
"""

MEMORY_LIMIT_BYTES = 400 * 2**20
#: The first job starts workers that together exceed the limit, although each is smaller than the node. Each worker
#: keeps its buffer, because nothing reads the pipe.
EXCEEDS_MEMORY_ONCE = """
if mkdir "$HOME/exceeded"; then
    mkfifo pipe
    exec bash -c 'for worker in $(seq 12); do dd if=/dev/zero bs=40M count=1 1<>pipe & done; wait -n'
fi
"""


def format_waiting_script(path: str) -> str:
    """Return a script that runs until a file exists, and that fails if it starts after the file was created."""
    return f"[ ! -e {path} ]; {REPORT_PROGRESS}; until [ -e {path} ]; do sleep 3; done"

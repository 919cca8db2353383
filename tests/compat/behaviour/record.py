"""Record what scripts do with a release's own client and nodes. Without SCRIPT, record all scripts of the release.

python -m tests.support.isolation tests.compat.behaviour.record VERSION [SCRIPT ...]
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from tests.compat.behaviour.releases import RELEASES
from tests.compat.behaviour.shell import serve_client
from tests.compat.behaviour.transcripts import has_mark, run_script, write_recording
from tests.compat.upgrade import unpack


def record_script(version: str, script: str, environment: dict[str, str], tree: Path, directory: Path) -> list[str]:
    """Write the recording if exactly the steps marked `fails` fail. Otherwise, return the problems."""
    steps = run_script(script, environment, tree, directory)
    problems = [
        f"{step.command}\n    unexpected exit code {step.exit_code}\n{step.stderr}"
        for step in steps
        if bool(step.exit_code) != has_mark(step.command, "fails")
    ]
    if not problems:
        write_recording(version, script, steps)
    return problems


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1] not in RELEASES:
        sys.exit(f"{__doc__}\nVERSION is one of {', '.join(RELEASES)}. Add a new release to releases.py first.")
    version, *scripts = sys.argv[1:]
    release = RELEASES[version]
    has_problems = False
    with tempfile.TemporaryDirectory() as directory:
        tree = unpack(release.commit, Path(directory, "release"))
        with serve_client(tree) as environment:
            for script in scripts or release.scripts:
                problems = record_script(version, script, environment, tree, Path(directory, script))
                print(f"{script}: {'not recorded' if problems else 'recorded'}", *problems, sep="\n", flush=True)
                has_problems |= bool(problems)
    sys.exit(int(has_problems))


if __name__ == "__main__":
    main()

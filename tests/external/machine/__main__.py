"""Boots a guest with the working tree, and opens a shell on its workstation. The guest ends with the shell."""

from __future__ import annotations

import argparse
import subprocess
import tempfile
from pathlib import Path

from tests.external.machine.deployment import UNITS, deploy_cluster
from tests.external.machine.guest import run_guest
from tests.external.machine.image import build_image


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--unit", choices=UNITS, help="also start a cluster, with a follower under this unit")
    arguments = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="ringrift-image-") as image,
        tempfile.TemporaryDirectory(prefix="ringrift-guest-") as home,
        run_guest(build_image(Path(image)), Path(home), stays_off_after_reboot=False) as guest,
    ):
        if arguments.unit:
            deploy_cluster(guest, UNITS[arguments.unit])
        print("Log in with `ssh guest` or `ssh me@guest`. To discard the guest, exit this shell.", flush=True)
        subprocess.run(["bash", "--norc"], cwd=home, env=guest.workstation.variables, check=False)


if __name__ == "__main__":
    main()

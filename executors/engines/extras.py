"""The advice on installing a package extra. No other module words it."""

from __future__ import annotations

import shlex
import sys
import sysconfig
from pathlib import Path

_INSTALLER = "ringrift_cluster.fleet.libraries"


def advise_on_extra(extra: str, node: str = "", *, is_remote: bool = False) -> str:
    """Return a clause that says how to install an extra for this interpreter, or on `node` if `is_remote` is set.

    A plain `pip install` is no alternative: it needs a checkout, and takes gigabytes of CUDA libraries with torch.
    """
    # The option replaces the node's list of extras.
    fleet_command = f"`ringrift-node fleet install {node or 'NODE'} --extra {extra}`, adding the node's other extras"
    if is_remote:
        return f"run {fleet_command}, or `python -m {_INSTALLER} extra {extra}` in the node's environment"
    if _is_installed_by_fleet():
        return f"run {fleet_command}"
    command = shlex.join([sys.executable, "-m", _INSTALLER, "extra", extra])
    return f"run `{command}` on {node}" if node else f"run `{command}`"


def _is_installed_by_fleet() -> bool:
    """A release of a fleet only refers to its libraries. Packages in its own environment would end with the release."""
    return Path(sysconfig.get_path("purelib"), "libraries.pth").exists()

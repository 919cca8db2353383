"""The advice on installing a package extra. No other module words it."""

from __future__ import annotations

import shlex
import sys
import sysconfig
from pathlib import Path

from executors.storage.file_copies import BASE_LINK

_INSTALLER = "ringrift_cluster.fleet.libraries"


def advise_on_extra(extra: str, node: str = "", *, is_remote: bool = False) -> str:
    """Return a clause that says how to install an extra for this interpreter, or on `node` if `is_remote` is set.

    A plain `pip install` is no alternative: it needs a checkout, and takes gigabytes of CUDA libraries with torch.
    """
    # The option replaces the node's list of extras.
    fleet_command = f"`ringrift-node fleet install {node or 'NODE'} --extra {extra}`, adding the node's other extras"
    if is_remote:
        return f"run {fleet_command}, or `python -m {_INSTALLER} extra {extra}` in the node's environment"
    # A release of a fleet only refers to its libraries. Packages in its own environment would end with the release.
    if Path(_move_out_of_layer(sysconfig.get_path("purelib")), "libraries.pth").exists():
        return f"run {fleet_command}"
    command = shlex.join([_move_out_of_layer(sys.executable), "-m", _INSTALLER, "extra", extra])
    return f"run `{command}` on {node}" if node else f"run `{command}`"


def _move_out_of_layer(path: str) -> str:
    """Return the counterpart of a path in the base environment, because a job's own layer ends with the job."""
    base = Path(sys.prefix, BASE_LINK)
    return path.replace(sys.prefix, str(base.readlink()), 1) if base.is_symlink() else path

"""The make targets that are long checks, and what each of them needs from the machine."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from ringrift_cluster.fleet.node_service import SYSTEMD_RUNTIME_DIR
from tests.system.nemesis import network

ROOT = Path(__file__).resolve().parents[3]
#: Returns the reason why this machine cannot run a check, or an empty string.
Requirement = Callable[[], str]


@dataclass(frozen=True)
class Check:
    """A make target that passes or fails."""

    target: str
    requirements: tuple[Requirement, ...] = ()
    #: For each make variable that the target needs, the environment variable that supplies it.
    variables: Mapping[str, str] = field(default_factory=dict)

    def find_skip_reason(self) -> str:
        """Return everything that this machine lacks for the check, or an empty string."""
        reasons = [requirement() for requirement in self.requirements]
        if unset := [name for name in self.variables.values() if not os.environ.get(name)]:
            reasons.append(f"needs a checkout: set {' and '.join(unset)}")
        return "; ".join(filter(None, reasons))

    def build_command(self) -> list[str]:
        assignments = [f"{name}={os.environ[source]}" for name, source in self.variables.items()]
        return ["make", self.target, *assignments]


def require_root() -> str:
    return "" if os.geteuid() == 0 else "needs root"


def require_programs(*names: str) -> Requirement:
    """Require programs. A name can list alternatives, as in `a or b`."""

    def find_missing() -> str:
        search_path = f"{os.environ.get('PATH', '')}:/usr/sbin"
        missing = [
            name for name in names if not any(shutil.which(option, path=search_path) for option in name.split(" or "))
        ]
        return f"needs {', '.join(missing)}" if missing else ""

    return find_missing


def require_git_history() -> str:
    return "" if (ROOT / ".git").exists() else "needs a Git clone, for the earlier release"


def require_no_systemd() -> str:
    return "needs a machine without systemd, because it would install units" if SYSTEMD_RUNTIME_DIR.is_dir() else ""


_BROWSER = "chromium-headless-shell or chromium or chromium-browser or google-chrome"
_MICROMAMBA = require_programs("micromamba")

#: The checks in the order in which they run: first the core of the product, last the checks that take longest.
CHECKS = (
    Check("simulate"),
    Check("simulate-system"),
    Check("simulate-proof"),
    Check("fleet"),
    Check("sprt"),
    Check("fuzz"),
    Check("chaos"),
    Check("voters"),
    Check("nemesis", (network.missing,)),
    Check("nat", (network.missing,)),
    Check("upgrade", (require_programs("git"), require_git_history)),
    Check("lifecycle", (require_no_systemd,)),
    Check("gang"),
    Check("learning"),
    Check("coverage"),
    Check("macos"),
    Check("bench-tests"),
    Check("dashboard", (require_programs("npm", "chromedriver", _BROWSER),)),
    Check("docs", (require_programs("npm"),)),
    Check("openapi-client"),
    Check("lowest"),
    Check("pythons", (_MICROMAMBA,)),
    Check("old-python", (require_programs(os.environ.get("PYTHON310") or "python3.10"),)),
    Check("uci", (require_programs("/usr/games/stockfish"),)),
    Check("manifests", (_MICROMAMBA,)),
    Check("containers", (require_root, require_programs("buildah", "debootstrap", "bwrap", "ip", "unshare"))),
    Check(
        "slurm",
        (
            require_root,
            require_programs("munged", "slurmctld", "slurmd", "sbatch", "sshd", "ssh", "cc", "ip", "unshare"),
        ),
    ),
    Check("scripts", variables={"CHECKOUT": "RINGRIFT_CHECKOUT", "SCRIPTS_PYTHON": "SCRIPTS_PYTHON"}),
    Check("katago", (_MICROMAMBA,), variables={"CHECKOUT": "KATAGO_CHECKOUT"}),
    Check("openspiel"),
    # This check installs large libraries into .venv, which must not affect the other checks.
    Check("trainers"),
)

#: The make targets that are not long checks.
OTHER_TARGETS = (
    *("test", "checks", "lint", "state", "suite", "quick"),  # `make test` covers these.
    *("snapshots", "reference", "constraints", "clean"),  # These change files.
    "bench",  # A benchmark measures, and neither passes nor fails.
    *("help", "demo", "long-checks"),
)

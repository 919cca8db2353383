"""The checks of a release, their lanes, and what each check needs from the machine."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from ringrift_cluster.fleet.node_service import SYSTEMD_RUNTIME_DIR
from tests.system.nemesis import network
from tests.system.power_cuts import loop_disk

ROOT = Path(__file__).resolve().parents[3]
MAKEFILES = (ROOT / "Makefile", ROOT / "tests" / "long_checks.mk")
_RULE = re.compile(r"^([a-z][a-z0-9_-]*):(?!=).*\n((?:\t.*\n)*)", re.MULTILINE)
#: The commands of each make target.
RECIPES = dict(_RULE.findall("".join(file.read_text() for file in MAKEFILES).replace("\\\n", " ")))
#: Returns the reason why this machine cannot run a check, or an empty string.
Requirement = Callable[[], str]
#: Variables that would change what a check tests.
CHECK_VARIABLES = (
    *("ARGS", "EXAMPLES", "FIRST_SEED", "FROM", "ITEMS", "JOBS", "LOAD", "REPEAT", "SCENARIO", "SECONDS"),
    *("SEED", "SEEDS", "PYTEST_ADDOPTS"),
)


@dataclass(frozen=True)
class Check:
    """A command that passes or fails."""

    name: str
    command: tuple[str, ...]
    requirements: tuple[Requirement, ...] = ()
    #: The prefixes of the tests and pages that the check reads, apart from those that `dependencies` finds.
    paths: tuple[str, ...] = ()

    def find_skip_reason(self) -> str:
        """Return everything that this machine lacks for the check, or an empty string."""
        return "; ".join(filter(None, (requirement() for requirement in self.requirements)))


@dataclass(frozen=True)
class Plan:
    #: The checks that have the machine to themselves, before the lanes start.
    first: Sequence[Check]
    #: The lanes run at the same time, and the checks of a lane one after another. A lane that has finished takes
    #: over checks from the end of the others.
    lanes: Sequence[Sequence[Check]]

    @property
    def checks(self) -> list[Check]:
        return [check for lane in (self.first, *self.lanes) for check in lane]


def define_check(target: str, *requirements: Requirement, paths: tuple[str, ...] = (), **variables: object) -> Check:
    """Return the check that runs a make target with these make variables."""
    assignments = (f"{name}={value}" for name, value in variables.items())
    return Check(target, ("make", target, *assignments), requirements, paths)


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


def require_no_systemd() -> str:
    return "needs a machine without systemd, because it would install units" if SYSTEMD_RUNTIME_DIR.is_dir() else ""


_BROWSER = "chromium-headless-shell or chromium or chromium-browser or google-chrome"
_NEMESIS_SCENARIOS = "kill-all kill-in-snapshot pause-leader partition full-disk wiped-disk change-voters-faults random"


def build_release_plan(product_digest: str) -> Plan:
    """Return the checks of a release. Each version of the product explores new seeds, and repeats them in every run."""
    seed = int(product_digest[:7], 16)
    # The workers of this lane use the CPU time that the other lanes leave.
    computation = (
        define_check("simulate-cluster", SEEDS=8, FIRST_SEED=seed),
        define_check("simulate-scheduling"),
        define_check("simulate-raft", SEEDS=8, FIRST_SEED=seed),
        define_check("test-fuzz", EXAMPLES=10),
        define_check("test-gpu", require_programs("cc")),
        define_check("test-slow", require_programs("sshd")),
    )
    # The real processes of the other lanes mostly wait.
    faults = (
        define_check("test-chaos", network.missing, SEED=seed, ITEMS=200, JOBS=1),
        define_check("test-nemesis", network.missing, require_programs("cc"), SCENARIO=_NEMESIS_SCENARIOS, SEED=seed),
        define_check("test-recovery", network.missing),
        define_check("test-power-cuts", loop_disk.find_missing_requirement),
        define_check("test-upgrade", require_no_systemd, JOBS=1),
    )
    tutorial_programs = require_programs("unshare", "nsenter", "ip", "curl")
    procedures = (
        define_check("test-fleet-lifecycle", require_no_systemd, require_programs("sshd"), JOBS=1),
        define_check("test-tutorials", require_root, tutorial_programs, paths=("docs/tutorials/",)),
        define_check("test-dashboard", require_programs("npm", "chromedriver", _BROWSER), JOBS=1),
        define_check("docs", require_programs("npm"), paths=("docs/", "mkdocs.yml")),
        define_check("test-python-versions", require_programs("micromamba")),
    )
    alone = (
        Check("packages", ("bash", ".ci/run", "--only-packages"), (require_root,)),
        # The linters and the checks of the manual read all files.
        define_check("test", paths=("",)),
        define_check("test-system"),
        define_check("test-real-fleet", network.find_missing_for_wide_area, ARGS="--minutes=10"),
    )
    return Plan(alone, [computation, faults, procedures])


#: The checks that run only when their code or their pinned software changes.
SEPARATE_CHECKS = (
    *("test-openspiel", "test-gpu-variants", "simulate-sprt", "simulate-ratings"),  # These take too long.
    *("simulate-generations", "test-learning", "test-races"),  # So do these, and other checks cover their code.
    *("simulate-reverts", "simulate-coverage", "test-benchmarks"),  # These examine the tests instead of the product.
    "test-unattended",  # This check needs the whole machine for 90 minutes.
    *("test-ringrift", "test-katago", "test-fastchess", "test-engines"),  # These need outside programs.
    *("test-machine", "test-containers", "test-kubernetes", "test-slurm"),  # These need a specially prepared machine.
    *("test-trainers", "test-openapi-client", "test-macos", "test-lowest-versions", "test-old-python"),
    "test-torch-versions",
)
#: The make targets that are not long checks.
OTHER_TARGETS = (
    *("lint", "quick"),  # make test covers these.
    "test-statemachine",  # CI measures the coverage, and the other targets run the same tests.
    *("snapshots", "reference", "pictures", "update-constraints", "clean"),  # These change files.
    "bench",  # A benchmark measures, and neither passes nor fails.
    *("help", "demo", "release-check"),
)

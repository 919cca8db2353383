"""The differences that docs/reference/compatibility.md allows. Any other difference fails the check."""

from __future__ import annotations

import re
from dataclasses import dataclass

from tests.compat.behaviour.comparison import Difference


@dataclass(frozen=True)
class PolicyException:
    reason: str
    version: str
    scripts: tuple[str, ...]
    #: A pattern that occurs in the step.
    command: str
    #: A pattern for the whole `Difference.subject`.
    subject: str
    clients: tuple[str, ...] = ("released", "current")

    def allows(self, difference: Difference) -> bool:
        return bool(re.search(self.command, difference.command) and re.fullmatch(self.subject, difference.subject))


EXCEPTIONS = (
    *(
        PolicyException(
            reason="Wrong results are corrected. Manual promotions no longer stop the first champion and the gate.",
            version=version,
            scripts=scripts,
            command="",
            subject=rf"gauntlets/gauntlet-\S+-t\d+ exists|models/<model {model_numbers}> status",
        )
        for version, scripts, model_numbers in (
            ("0.5.0", ("programs-0.5",), r"\d"),
            ("0.5.0", ("models",), "1"),
            ("0.6.0", ("models",), "1"),
        )
    ),
    PolicyException(
        reason="Defaults for new configs can improve. 0.6.0 changed the recipe of OpenSpiel configs.",
        version="0.5.0",
        scripts=("learner", "commands-0.5"),
        command="configs create|games=auto",
        subject=r".*\.(learning_rate|policy_temperature|window_growth_percent|score_span|validation_share|weight_decay)"
        r"|settings/template/openspiel-(selfplay|training) argv",
        clients=("current",),
    ),
    PolicyException(
        reason="Defaults for new configs can improve. Since 0.6.0, the project of `init` reports self-play statistics.",
        version="0.5.0",
        scripts=("starter",),
        command="projects add",
        subject="settings/template/starter-selfplay summary",
        clients=("current",),
    ),
    PolicyException(
        reason="Wrong results are corrected. Since 0.6.0, a reset without trials keeps the settings of the baselines.",
        version="0.5.0",
        scripts=("projects",),
        command="--reset --no-try|configs copy",
        subject=r"settings/config/\S+ gate\.baseline_games",
        clients=("current",),
    ),
    PolicyException(
        reason="Wrong results are corrected. 0.6.0 ignored the sizes that a program set.",
        version="0.6.0",
        scripts=("projects",),
        command="set_sizes.py|configs copy",
        subject=r"settings/config/\S+ training\.fixed_sizes",
    ),
    PolicyException(
        reason="Where releases conflict, 0.6.0 wins. A single command of `run` gets the next free slot.",
        version="0.5.0",
        scripts=("jobs", "models", "programs-0.5"),
        command="ringrift-node run ",
        subject=r"work/.* spec\.priority",
        clients=("current",),
    ),
    PolicyException(
        reason='Where releases conflict, 0.6.0 wins. A program that treats stdout as a file needs `stdio = "files"`.',
        version="0.5.0",
        scripts=("programs-0.5",),
        command="run_program (sync-stdout|tell-stdout|reopen-stdout|exit-early)",
        subject=r"work/\S+ (status|error_class|(counts|metrics)\.results)",
    ),
    PolicyException(
        reason="Where releases conflict, 0.6.0 wins. A single setting has the fields of level 6, which `games add` of "
        "0.5.0 refuses. The next steps then find no games.",
        version="0.5.0",
        scripts=("models",),
        command="games (add|get|remove)",
        subject="exit code",
        clients=("released",),
    ),
    PolicyException(
        reason="The command lines of 0.5.0 and 0.6.0 cannot be told apart, so their list of settings omits the fields "
        "of level 6 while no config uses them.",
        version="0.6.0",
        scripts=("commands-0.6",),
        command="settings list.*lockstep",
        subject="output text",
        clients=("released",),
    ),
    *(
        PolicyException(
            reason="Leaks are closed. The SkyPilot example sent cloud credentials to rented machines, and was deleted.",
            version=version,
            scripts=("settings",),
            command="providers/skypilot.py",
            subject="exit code",
            clients=("current",),
        )
        for version in ("0.5.0", "0.6.0", "0.7.0")
    ),
    *(
        PolicyException(
            reason="Leaks are closed. A backup contains the secret values, so a worker's token cannot take one.",
            version=version,
            scripts=("cluster",),
            command="cluster backup .* backup.token",
            subject="exit code",
        )
        for version in ("0.5.0", "0.6.0", "0.7.0")
    ),
    *(
        PolicyException(
            reason="Leaks are closed. A state dump has references instead of the values of variables.",
            version=version,
            scripts=("jobs",),
            command="run --env",
            subject=r"work/run-<work \d+> command\.env\.\w+",
        )
        for version in ("0.5.0", "0.6.0", "0.7.0")
    ),
    *(
        PolicyException(
            reason="Leaks are closed. A command line before 0.8.0 refuses a backup that has secret values.",
            version=version,
            scripts=("jobs",),
            command=r"cluster\.backup|--data-dir restored",
            subject="exit code",
            clients=("released",),
        )
        for version in ("0.5.0", "0.6.0", "0.7.0")
    ),
)


def list_exceptions(version: str, script: str, client: str) -> list[PolicyException]:
    return [
        exception
        for exception in EXCEPTIONS
        if exception.version == version and script in exception.scripts and client in exception.clients
    ]

"""The games files that a failed training points to, so that an operator can remove them."""

from __future__ import annotations

import re

from ringrift_cluster.controllers.work_items import numbered
from statemachine.artifacts.removals import training_chain
from statemachine.schema.artifacts import Artifact
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State
from statemachine.work.window import inputs_of

#: An error that mentions more files is listing the program's arguments.
MAX_NAMED = 3
#: the name of an input without its extension, or the name of a file in a node's store
_FILE = re.compile(r"games-[0-9]{4,}|[0-9a-f]{64}")


def failed_training(state: State, key: str) -> Work | None:
    """Return the latest failed training or step since the config's last model, unless a file of it was removed."""
    totals = state.totals.get(key)
    trainings, _ = numbered(state, f"training-{key}-g{(totals.generations if totals else 0) + 1}")
    # The last one may be a retry that is still running.
    for training in reversed(trainings[-2:]):
        chain = training_chain(state, training)
        if any(digest not in state.artifacts for digest in chain[-1].reads):
            return None
        if failed := next((item for item in chain if item.status is WorkStatus.FAILED), None):
            return failed
    return None


def advice(state: State, failed: Work) -> str:
    """Name the files that may have caused a failure, and the command that removes them; empty without a suspect."""
    key = failed.spec.config
    reader = training_chain(state, failed)[-1]
    games = {
        file.name.partition(".")[0]: state.artifacts[file.digest]
        for file in inputs_of(state.artifacts, reader)
        if file.name.startswith("games-") and file.digest in state.artifacts
    }
    mentioned = set(_FILE.findall(failed.reason))
    suspects = [row for name, row in games.items() if name in mentioned or row.digest in mentioned]
    evidence = "the error names"
    if not 0 < len(suspects) <= MAX_NAMED:
        since = _last_training_seq(state, key)
        suspects = [row for row in games.values() if not row.job and row.seq > since]
        evidence = "no training has succeeded with the imported"
    if not suspects:
        return ""
    shown = suspects[:MAX_NAMED]
    more = f" and {len(suspects) - len(shown)} more in `games list`" if len(suspects) > len(shown) else ""
    command = f"ringrift-node games remove {key} {' '.join(row.digest[:12] for row in shown)}"
    return f"{evidence} {', '.join(map(_title, shown))}{more}; if the games are at fault, run `{command}`"


def _title(row: Artifact) -> str:
    return f"{row.digest[:12]} ({row.name!r})" if row.name else row.digest[:12]


def _last_training_seq(state: State, key: str) -> int:
    """Return the sequence number at which the config's last successful training chose its files; 0 if none did."""
    for _, digest in reversed(state.index.models.get(key, ())):
        model = state.models[digest]
        if model.work.startswith(f"training-{key}-"):
            work = state.work.get(model.work)
            return work.seq if work is not None else model.seq
    return 0

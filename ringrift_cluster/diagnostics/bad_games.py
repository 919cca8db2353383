"""Identifies the game files that may have caused a training job to fail, so that an operator can remove them."""

from __future__ import annotations

import re

from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands.origins import Purpose
from statemachine.origins import get_model_origin
from statemachine.schema.artifacts import Artifact
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.window import all_item_inputs

#: An error that mentions more files than this is assumed to be echoing the command's arguments.
MAX_LISTED_FILES = 3
#: Matches the name of an input file without its extension, or the SHA-256 digest of an artifact.
_FILE = re.compile(r"games-[0-9]{4,}|[0-9a-f]{64}")


def suggest_game_files_to_remove(state: State, failed: Work) -> str:
    """Return a message with the suspect game files and the command that removes them, or an empty string."""
    key = failed.spec.config
    reader = list_training_and_preprocessing_items(state, failed)[-1]
    games = {
        file.name.partition(".")[0]: state.artifacts[file.digest]
        for file in all_item_inputs(state.artifacts, reader)
        if file.name.startswith("games-") and file.digest in state.artifacts
    }
    mentioned = set(_FILE.findall(failed.reason))
    suspects = [artifact for name, artifact in games.items() if name in mentioned or artifact.digest in mentioned]
    evidence = "the error mentions"
    if not 0 < len(suspects) <= MAX_LISTED_FILES:
        since = _get_last_training_sequence_number(state, key)
        # A large import takes several generations, so its queued files can be older than the last success.
        suspects = [file for file in games.values() if file.awaits_training or (not file.job and file.seq > since)]
        evidence = "no training job has succeeded with the import of"
    if not suspects:
        return ""
    shown = suspects[:MAX_LISTED_FILES]
    more = f" and {len(suspects) - len(shown)} more in `games list`" if len(suspects) > len(shown) else ""
    command = f"ringrift-node games remove {key} {' '.join(artifact.digest[:12] for artifact in shown)}"
    files = ", ".join(map(_format_game_file, shown))
    return f"{evidence} {files}{more}; if these games caused the failure, run `{command}`"


def _format_game_file(artifact: Artifact) -> str:
    return f"{artifact.digest[:12]} ({artifact.name!r})" if artifact.name else artifact.digest[:12]


def _get_last_training_sequence_number(state: State, key: str) -> int:
    """Return the sequence number at which the config's last successful training job selected its files, or 0."""
    for _, digest in reversed(state.index.models.get(key, ())):
        model = state.models[digest]
        if get_model_origin(state.artifacts, model).purpose is Purpose.TRAINING:
            work = state.work.get(model.work)
            return work.seq if work is not None else model.seq
    return 0

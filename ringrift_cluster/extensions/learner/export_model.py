"""The command `models export`. The conversion runs in a child process, because it needs the workloads' libraries."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import msgspec

from executors.engines.extras import advise_on_extra
from executors.engines.names import MODULE_VARIABLE
from ringrift_cluster.cli.commands.downloads import emit_download_result, is_stream, open_download_destination
from ringrift_cluster.cli.commands.train.local_run import LocalRunContext
from ringrift_cluster.cli.core.default_config import choose_config_and_model
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.project_arguments import MODEL_FILE_SUFFIXES
from ringrift_cluster.client import Client, Unauthorized
from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.client.existing_files import discard_draft_if_identical
from ringrift_cluster.extensions.learner.record_converter import download_game_module, find_learned_game
from ringrift_cluster.projects.missing_modules import find_missing_module
from ringrift_cluster.protocol.models import ModelQuery

_EXPORT_PROGRAM = "executors.workloads.export"
#: An argument of this form is a path, whether or not the file exists.
_PATH = re.compile(r"[./~].*|.*\.(pt|onnx)")


class ExportedModel(msgspec.Struct, frozen=True):
    """An ONNX file that was written, and the description of its inputs and outputs."""

    file: str
    model: str
    size_bytes: int
    description: str


def _is_model_file(word: str) -> bool:
    """A directory, a manifest or a game's module can instead stand for the config of its project."""
    if word.endswith(MODEL_FILE_SUFFIXES):
        return True
    return _is_path(word) and not word.endswith((".toml", ".py")) and Path(word).expanduser().is_file()


def export_model(
    call: LocalRunContext,
    config: Annotated[
        str,
        Argument(
            help="The config, if the cluster has several, or a downloaded file such as best.pt.",
            names="config",
            is_local_file=_is_model_file,
        ),
    ] = "",
    model: Annotated[
        str, Argument(help="A generation such as g12, or a SHA-256 prefix. Default: the champion.", names="model")
    ] = "",
    out: Annotated[
        str,
        Option(help="A file, a directory, or - for stdout. Default: CONFIG-GENERATION.onnx in the current directory."),
    ] = "",
) -> None:
    """Write a model as an ONNX file, with a description of its use.

    This works for OpenSpiel games and the built-in games, but not for the models of your own project. Exporting a
    downloaded file needs no cluster.
    """
    with TemporaryDirectory(prefix="ringrift-export-") as folder:
        variables: dict[str, str] = {}
        if not model and _is_path(config):
            source = Path(config).expanduser()
            name, stem = config, source.stem
        else:
            config, model = choose_config_and_model(call.client, config, model)
            row = call.client.model(model, ModelQuery(config=config)).model
            source = Path(folder, "model")
            name, stem = f"{config} g{row.generation}", f"{config}-g{row.generation}"
            call.client.download_output(row.digest, source)
            variables = _fetch_game_variables(call.client, config, Path(folder))
        converted = Path(folder, "converted.onnx")
        description = _convert_model(source, name, converted, variables)
        with open_download_destination(call, out, f"{stem}.onnx") as destination:
            file = destination.path
            if file.exists() and file.samefile(source):
                raise fail(f"{file} is the model itself; choose another --out.", EXIT_USAGE)
            with write_via_draft_file(file) as draft:
                size = draft.write_bytes(converted.read_bytes())
                discard_draft_if_identical(draft, file, replace=destination.is_named)
    result = ExportedModel(out if is_stream(out) else str(file), name, size, description)
    emit_download_result(call, out, result, _format_exported_model)


def _is_path(word: str) -> bool:
    # A config can have the name of a file in the current directory, so a file needs an extension or a directory.
    return bool(_PATH.fullmatch(word)) or (("." in word or "/" in word) and Path(word).is_file())


def _fetch_game_variables(client: Client, config: str, folder: Path) -> dict[str, str]:
    """Download a user's game to `folder`, unless the user chose a local copy. Return the variables that select it."""
    if os.environ.get(MODULE_VARIABLE):
        return {}
    learned = find_learned_game(client, config)
    if learned is None or not learned.project:
        return {}
    try:
        return {MODULE_VARIABLE: str(download_game_module(client, learned.project, folder))}
    except Unauthorized:
        raise fail(
            f"cannot export a model of {config}, because this token may not download the game's code; "
            f"use an admin token, or set {MODULE_VARIABLE} to your copy of the game's file.",
            EXIT_REFUSED,
        ) from None


def _convert_model(source: Path, name: str, target: Path, variables: dict[str, str]) -> str:
    """Write the ONNX file and return its description. Exit if the model cannot be exported."""
    if source.is_dir():
        raise fail(_explain_failure(name, "A directory is not a model in the built-in format."), EXIT_USAGE)
    command = [sys.executable, "-P", "-m", _EXPORT_PROGRAM, "--", str(source), str(target)]
    env = {**os.environ, **variables}
    process = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if process.returncode:
        last_line = process.stderr.strip().rpartition("\n")[2] or f"The program ended with code {process.returncode}."
        raise fail(_explain_failure(name, last_line.replace(f" {source} ", " ")), EXIT_USAGE)
    return process.stdout.rstrip()


def _explain_failure(name: str, reason: str) -> str:
    if missing_module := find_missing_module(reason):
        reason = f"This machine lacks {missing_module}; {advise_on_extra('openspiel')}."
    elif "built-in format" in reason:
        reason += (
            " Only the models of OpenSpiel games and of the built-in games can be exported. A project's own model "
            "needs its own converter; download the file with `ringrift-node models get`."
        )
    return f"cannot export {name}. {reason}"


def _format_exported_model(value: ExportedModel) -> Iterable[str]:
    yield f"{value.file}: {value.model}"
    yield ""
    yield from value.description.splitlines()

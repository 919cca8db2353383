"""The command `examples`: files to copy that the package brings, for machines and what watches them."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from executors.text.suggestions import nearest
from ringrift_cluster.cli.core.command import Argument
from ringrift_cluster.cli.core.context import EXIT_NOT_FOUND, Json, fail
from ringrift_cluster.cli.render.output import emit, emit_bytes
from ringrift_cluster.cli.render.table import Table

FOLDER = Path(__file__).parents[2] / "deploy"
#: what each file is for, or each one of a folder
PURPOSES = {
    "node.example.toml": "every setting of a node",
    "ringrift-node.service": "a node under systemd",
    "grafana": "board for Grafana",
    "prometheus": "alerts for Prometheus, and their tests",
    "providers": "rents machines, for autoscaling",
    "templates": "starts a program of a RingRift checkout",
}


def examples(
    name: Annotated[str, Argument(help="The file to print; else all are listed.")] = "", as_json: Json = False
) -> None:
    """Files to copy and change: settings of a node, systemd unit, alerts, boards, templates.

    `ringrift-node examples node.example.toml > node.toml` writes one.
    """
    paths = {path.relative_to(FOLDER).as_posix(): path for top in PURPOSES for path in _files(FOLDER / top)}
    if not name:
        purposes = {file: PURPOSES[file.partition("/")[0]] for file in paths}
        emit(purposes, as_json, lambda found: [Table(["file", "what it is"], found.items())])
        return
    meant = [path for file, path in paths.items() if name in (file, path.name)]
    if not meant:
        raise fail(f"there is no example {name!r}{nearest(name, paths)}.", EXIT_NOT_FOUND)
    emit_bytes(meant[0].read_bytes())


def _files(top: Path) -> list[Path]:
    return sorted(path for path in top.iterdir() if path.is_file()) if top.is_dir() else [top]

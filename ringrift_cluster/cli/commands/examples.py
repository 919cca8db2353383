"""The `cluster examples` command, which prints the bundled deployment and monitoring files."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.core.shared_options import Json
from ringrift_cluster.cli.render.output import emit, emit_bytes
from ringrift_cluster.cli.render.table import Table

FOLDER = Path(__file__).parents[2] / "deploy"
#: Description of each example file. A directory's description applies to all files in it.
PURPOSES = {
    "node.example.toml": "node configuration file with every setting",
    "ringrift-node.service": "systemd unit for a node",
    "Dockerfile": "container image for voters and followers",
    "compose.yaml": "Docker Compose file with three voters and a follower",
    "kubernetes": "Kubernetes manifest",
    "grafana": "Grafana dashboard",
    "prometheus": "Prometheus alert rules, or their tests",
    "providers": "autoscaling provider that launches machines",
    "templates": "job template for a program in a RingRift checkout",
}


def list_or_print_example_files(
    name: Annotated[str, Argument(help="The file to print. Omit it to list all files.", excludes="--json")] = "",
    as_json: Json = False,
) -> None:
    """Print example configuration and monitoring files.

    The examples include a node configuration file, a systemd unit, container files, alert rules, Grafana dashboards
    and job templates. To save one, run `ringrift-node cluster examples node.example.toml > node.toml`.
    """
    paths = {
        path.relative_to(FOLDER).as_posix(): path for top in PURPOSES for path in _list_example_files(FOLDER / top)
    }
    if not name:
        purposes = {file: PURPOSES[file.partition("/")[0]] for file in paths}
        emit(purposes, as_json, lambda descriptions: [Table(["file", "description"], descriptions.items())])
        return
    matches = [path for file, path in paths.items() if name in (file, path.name)]
    if not matches:
        raise fail(f"unknown example {name!r}{similar_ids_hint(name, paths)}.", EXIT_NOT_FOUND)
    emit_bytes(matches[0].read_bytes())


def _list_example_files(top: Path) -> list[Path]:
    return sorted(path for path in top.iterdir() if path.is_file()) if top.is_dir() else [top]

"""The marker of a `fleet create` that has to be repeated, which `status` reads."""

from __future__ import annotations

from pathlib import Path

from ringrift_cluster.client.defaults import SavedClusterDirectory


def get_unfinished_marker_path(cluster_files: SavedClusterDirectory) -> Path:
    return cluster_files.folder / "unfinished"


def build_unfinished_creation_notice(cluster_files: SavedClusterDirectory | None) -> str:
    """Return a notice if the creation of the saved cluster is unfinished, or an empty string."""
    if cluster_files is None or not get_unfinished_marker_path(cluster_files).exists():
        return ""
    return (
        "The creation of this cluster is unfinished. To finish it, repeat the `fleet create` command. If you have "
        f"finished it in another way, delete {get_unfinished_marker_path(cluster_files)}."
    )

"""The projects whose code is a single Python module: recognizes their templates, and packs them as code versions."""

from __future__ import annotations

import time
from pathlib import Path

from executors.engines.names import MODULE_VARIABLE
from executors.storage import packed_tree
from executors.storage.durable_files import sha256_of
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.projects import checkout_files, code_versions
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import BadProject
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template


def pack_game_module(module: Path, place: Path) -> PackedCodeVersion:
    """Pack a Python file, or a directory with helper modules, into an archive in `place`. Raises BadProject."""
    if not module.exists():
        raise BadProject(f"{module} does not exist; expected a Python file or a directory")
    if not module.is_dir() and not is_python_file_name(module):
        raise BadProject(f"{module} is not a Python file; expected a name that ends in .py, or a directory")
    archive = place / "game.tar.gz"
    try:
        module = module.resolve()
        files = (
            checkout_files.list_files_to_pack(module) if module.is_dir() else checkout_files.list_single_file(module)
        )
        # A package keeps its name, because its modules may import each other by that name.
        root = module.parent if is_package(module) else files.root
        prefix = files.root.relative_to(root)
        contents = {str(prefix / path): content for path, content in files.contents.items()}
        with archive.open("wb") as file:
            packed_tree.pack_source_tree(root, (str(prefix / path) for path in files.paths), file, contents)
    except (TreeArchiveError, OSError) as error:
        raise BadProject(f"cannot pack {module}: {error}") from error
    version = ProjectVersion(sha256_of(archive), files.commit, files.clean, time.time_ns() // 1_000_000)
    return PackedCodeVersion(version, archive, code_versions.describe_packed_files(files))


def is_python_file_name(path: Path) -> bool:
    return path.suffix.lower() == ".py"


def is_package(module: Path) -> bool:
    return (module / "__init__.py").is_file()


def is_game_module_template(template: Template) -> bool:
    """Return whether a template runs a built-in program with a user's game."""
    return bool(template.project) and MODULE_VARIABLE in template.env

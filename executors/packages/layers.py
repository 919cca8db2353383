"""Creates layers: virtual environments that import the packages of a base environment, but install into themselves.

pip and uv never remove or overwrite a package outside the environment that they install into. A layer therefore
protects its base even from root, whom file permissions do not stop. It has only a few small files.

    LAYER/base                              a link to the base environment
    LAYER/bin                               the base's scripts, changed to run the layer's interpreter
    LAYER/lib/python3.N/site-packages       new packages, and the file that adds the base's packages after them

The functions block, and raise OSError.
"""

from __future__ import annotations

import hashlib
import importlib.util
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from executors.storage.file_copies import BASE_LINK

#: A job's layer in its job directory, unless the job's copy of its tree has a place for the environment.
JOB_LAYER = ".venv-job"
#: Python reads these files in the order of their names, and the layer's editable packages must come first.
_PATH_FILE = "~base.pth"
#: Installers write data files into these directories, so a link to a whole directory would expose the base.
_DATA_DIRS = ("etc", "include", "share")
_PIP_SCRIPT = b'#!/bin/sh\nexec "$(dirname "$0")/python" -m pip "$@"\n'
_PACKAGE_RECORDS = (".dist-info", ".egg-info", ".egg-link", ".pth")


def is_virtual_environment(path: Path) -> bool:
    return os.path.isfile(path / "pyvenv.cfg")  # noqa: PTH113 - Path.is_file raises if access is denied


def _find_site_packages(environment: Path) -> Path:
    for path in environment.glob("lib/*/site-packages"):
        return path
    raise FileNotFoundError(f"the Python environment {environment} has no directory site-packages")


def create_layer(base: Path, layer: Path, moved_tree: tuple[Path, Path] | None = None) -> None:
    """Create a layer on a virtual environment.

    `moved_tree` is a source tree and its copy. The layer imports the tree's editable packages from the copy.
    """
    base_packages = _find_site_packages(base)
    packages = layer / base_packages.relative_to(base)
    _create_empty_layer(base, layer, packages, [str(base_packages)])
    (layer / "pyvenv.cfg").write_bytes((base / "pyvenv.cfg").read_bytes())
    for entry in (*base.iterdir(), *(base / "lib").iterdir()):
        target = layer / entry.relative_to(base)
        if entry.name in _DATA_DIRS:
            _link_each_file(entry, target)
        elif entry.name != ".lock" and not os.path.lexists(target):
            target.symlink_to("lib" if entry.name == "lib64" else entry)
    _copy_scripts(base, layer)
    _add_pip_scripts(layer, packages)
    if moved_tree is not None:
        old_path, new_path = (os.fsencode(tree.resolve()) for tree in moved_tree)
        for path in (*base_packages.glob("*.pth"), *base_packages.glob("*editable*.py")):
            if path.name != _PATH_FILE and old_path in (text := path.read_bytes()):
                (packages / path.name).write_bytes(text.replace(old_path, new_path))


def create_layer_on_own_interpreter(layer: Path) -> None:
    """Create a layer on the packages of this process, whose interpreter need not be in a virtual environment."""
    prefix = Path(sys.prefix)
    if is_virtual_environment(prefix):
        create_layer(prefix, layer)
        return
    packages = layer / f"lib/python{sys.version_info.major}.{sys.version_info.minor}/site-packages"
    create_layer_on_installation(Path(sys.executable), layer, packages)


def create_layer_on_installation(python: Path, layer: Path, packages: Path) -> None:
    """Create a layer on an interpreter outside a virtual environment, such as the system's or conda's."""
    python = python.resolve()
    _create_empty_layer(python.parent.parent, layer, packages, [])
    (layer / "pyvenv.cfg").write_text(f"home = {python.parent}\ninclude-system-site-packages = true\n")
    for name in {"python", "python3", packages.parent.name}:
        (layer / "bin" / name).symlink_to(python)
    _add_pip_scripts(layer, packages)


def _create_empty_layer(base: Path, layer: Path, packages: Path, base_dirs: Sequence[str]) -> None:
    (layer / "bin").mkdir(parents=True)
    packages.mkdir(parents=True)
    (layer / BASE_LINK).symlink_to(base)
    # Libraries that search `site.getsitepackages()` for CUDA find the base through PREFIXES.
    lines = [f"import site; site.addsitedir({path!a}); site.PREFIXES.append({str(base)!a})" for path in base_dirs]
    # Without pip in the layer, the command `pip` would be the node's, and would install into the node's environment.
    if (pip := importlib.util.find_spec("pip")) is not None and pip.origin:
        (packages.parent / "fallback").mkdir()
        (packages.parent / "fallback/pip").symlink_to(Path(pip.origin).parent)
        lines.append("../fallback")
    (packages / _PATH_FILE).write_text("".join(f"{line}\n" for line in lines))


def _link_each_file(source: Path, target: Path) -> None:
    for folder, _, names in os.walk(source):
        target_folder = target / Path(folder).relative_to(source)
        target_folder.mkdir()
        for name in names:
            (target_folder / name).symlink_to(Path(folder, name))


def _copy_scripts(base: Path, layer: Path) -> None:
    """Copy the scripts, which name their environment, and link the other programs."""
    for entry in list(os.scandir(base / "bin")):
        target = layer / "bin" / entry.name
        if entry.is_file(follow_symlinks=False):
            with Path(entry).open("rb") as file:
                if entry.name.startswith("activate") or file.peek(2).startswith(b"#!"):
                    target.write_bytes(file.read().replace(os.fsencode(base), os.fsencode(layer)))
                    target.chmod(0o755)
                    continue
        # Python finds its environment by the path that it was started with, but its library by the end of the links.
        target.symlink_to(os.path.realpath(entry))


def _add_pip_scripts(layer: Path, packages: Path) -> None:
    for name in ("pip", "pip3", packages.parent.name.replace("python", "pip")):
        if not os.path.lexists(script := layer / "bin" / name):
            script.write_bytes(_PIP_SCRIPT)
            script.chmod(0o755)


def _list_package_records(environment: Path) -> list[Path]:
    return [path for path in environment.glob("lib/*/site-packages/*") if path.name.endswith(_PACKAGE_RECORDS)]


def has_own_packages(layer: Path) -> bool:
    return any(path.name != _PATH_FILE for path in _list_package_records(layer))


def fingerprint_packages(environment: Path) -> str:
    """Return a value that changes when an installer adds, replaces or removes a package, here or in a base."""
    records = sorted((path.name, path.lstat().st_mtime_ns) for path in _list_package_records(environment))
    base = environment / BASE_LINK
    base_fingerprint = fingerprint_packages(base) if base.is_symlink() else ""
    return hashlib.sha256(repr((records, base_fingerprint)).encode()).hexdigest()[:16]

"""Creates layers: virtual environments that import the packages of a base environment, but install into themselves.

pip and uv never remove or overwrite a package outside the environment that they install into. A layer therefore
protects its base even from root, whom file permissions do not stop. It has only a few small files.

    LAYER/base                              a link to the base, if that is a virtual environment
    LAYER/bin                               the base's scripts, changed to run the layer's interpreter
    LAYER/lib/python3.N/site-packages       new packages, and the file that adds the base's packages after them

The functions block, and raise OSError.
"""

from __future__ import annotations

import hashlib
import importlib.util
import json
import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

from executors.storage.file_copies import BASE_LINK

#: A job's layer in its job directory, unless the job's copy of its tree has a place for the environment.
JOB_LAYER = ".venv-job"
#: Python reads these files in the order of their names, and the layer's editable packages must come first.
_PATH_FILE = "~base.pth"
#: Python runs this line twice. Libraries that search `site.getsitepackages()` for CUDA find the base through PREFIXES.
_ADD_BASE = (
    "import site, sys; {packages!a} in sys.path or site.addsitedir({packages!a}, set()); "
    "{prefix!a} in site.PREFIXES or site.PREFIXES.append({prefix!a})"
)
#: Installers write data files into these directories, so a link to a whole directory would expose the base.
_DATA_DIRS = ("etc", "include", "share")
#: The start of a Python script that runs the interpreter beside it. A path in the first line could not have spaces.
_LAUNCHER = b"""#!/bin/sh\n\'\'\'exec' "${0%/*}/python" "$0" "$@"\n' \'\'\'\n"""
#: Matches the forms with which installers bind a script to one interpreter.
_ANY_LAUNCHER = re.compile(
    rb"#! ?/(?!usr/bin/env )[^\n]*/python[\d.t]*(?: [^\n/]*)?\n|#!/bin/sh\n\'\'\'exec' .*\n' \'\'\'.*\n"
)
_MAX_LAUNCHER_BYTES = 4096
_PIP_PROGRAM = b"import runpy\nrunpy.run_module('pip', run_name='__main__', alter_sys=True)\n"
_DESCRIBE_INTERPRETER = """
import json, os, sys, sysconfig
directories = [path for path in sys.path if os.path.basename(path) in ("site-packages", "dist-packages")]
executable = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
print(json.dumps([os.path.basename(sysconfig.get_path("stdlib")), executable, *directories]))
"""
#: Stages run in sh or Bash, and each file of a layer delays the start of a job.
_OTHER_ACTIVATION_SCRIPTS = ("activate.", "activate_this.", "deactivate.", "pydoc.bat")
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
    _create_directories(layer, packages, [base_packages])
    (layer / BASE_LINK).symlink_to(base)
    (layer / "pyvenv.cfg").write_bytes((base / "pyvenv.cfg").read_bytes())
    for entry in (*base.iterdir(), *(base / "lib").iterdir()):
        target = layer / entry.relative_to(base)
        if entry.name in _DATA_DIRS:
            _link_each_file(entry, target)
        elif entry.name != ".lock" and not os.path.lexists(target):
            target.symlink_to("lib" if entry.name == "lib64" else entry)
    _copy_programs(base, layer)
    if moved_tree is not None:
        old_path, new_path = (os.fsencode(tree.resolve()) for tree in moved_tree)
        old_prefix = re.compile(re.escape(old_path) + rb"""(?![^/'"\n])""")
        for path in (*base_packages.glob("*.pth"), *base_packages.glob("*editable*.py")):
            if path.name != _PATH_FILE and old_prefix.search(text := path.read_bytes()):
                (packages / path.name).write_bytes(old_prefix.sub(lambda _: new_path, text))


def add_import_directory(layer: Path, directory: str) -> None:
    """Let a layer's interpreter import from a directory, after all packages."""
    with (_find_site_packages(layer) / _PATH_FILE).open("a") as file:
        file.write(f"import sys; {directory!a} in sys.path or sys.path.append({directory!a})\n")


def create_layer_on_interpreter(python: str, layer: Path) -> None:
    """Create a layer on all packages of an interpreter, which need not be in a virtual environment."""
    result = subprocess.run([python, "-E", "-c", _DESCRIBE_INTERPRETER], capture_output=True, text=True, check=False)
    if result.returncode:
        raise OSError(f"the interpreter {python} does not start: {result.stderr.strip()}")
    name, executable, *package_dirs = json.loads(result.stdout.splitlines()[-1])
    base_dirs = [Path(path) for path in package_dirs]
    _create_directories(layer, layer / "lib" / name / "site-packages", base_dirs)
    (layer / "pyvenv.cfg").write_text(f"home = {Path(executable).parent}\ninclude-system-site-packages = false\n")
    for link_name in ("python", "python3", name):
        (layer / "bin" / link_name).symlink_to(executable)
    for packages in base_dirs:
        _copy_programs(packages.parents[2], layer)


def _create_directories(layer: Path, packages: Path, base_dirs: Sequence[Path]) -> None:
    """Create a layer that has the packages of `base_dirs`, and pip."""
    (layer / "bin").mkdir(parents=True)
    packages.mkdir(parents=True)
    lines = [_ADD_BASE.format(packages=str(path), prefix=str(path.parents[2])) for path in base_dirs]
    # Without pip in the layer, the command `pip` would be the node's, and would install into the node's environment.
    if (pip := importlib.util.find_spec("pip")) is not None and pip.origin:
        (packages.parent / "fallback").mkdir()
        (packages.parent / "fallback/pip").symlink_to(Path(pip.origin).parent)
        lines.append("../fallback")
    (packages / _PATH_FILE).write_text("".join(f"{line}\n" for line in lines))
    for name in {"pip", "pip3", packages.parent.name.replace("python", "pip")}:
        _write_script(layer / "bin" / name, _LAUNCHER + _PIP_PROGRAM)


def _link_each_file(source: Path, target: Path) -> None:
    for folder, _, names in os.walk(source):
        target_folder = target / Path(folder).relative_to(source)
        target_folder.mkdir()
        for name in names:
            (target_folder / name).symlink_to(Path(folder, name))


def _copy_programs(prefix: Path, layer: Path) -> None:
    """Copy the Python scripts of an installation, and link its other programs unless they are the system's."""
    is_environment = is_virtual_environment(prefix) or (prefix / "conda-meta").is_dir()
    for path in prefix.glob("bin/*"):
        target = layer / "bin" / path.name
        if path.name.lower().startswith(_OTHER_ACTIVATION_SCRIPTS):
            continue
        if os.path.lexists(target) or not path.is_file() or not os.access(path, os.R_OK):
            continue
        with path.open("rb") as file:
            if launcher := _ANY_LAUNCHER.match(head := file.read(_MAX_LAUNCHER_BYTES)):
                _write_script(target, _LAUNCHER + head[launcher.end() :] + file.read())
            elif is_environment and path.name == "activate":
                target.write_bytes((head + file.read()).replace(os.fsencode(prefix), os.fsencode(layer)))
            elif is_environment:
                # Python finds its environment by the path that it was started with, not by the target of the link.
                target.symlink_to(path.resolve())


def _write_script(path: Path, text: bytes) -> None:
    path.write_bytes(text)
    path.chmod(0o755)


def _list_package_records(environment: Path) -> list[os.DirEntry[str]]:
    directories = environment.glob("lib/*/site-packages")
    return [entry for path in directories for entry in os.scandir(path) if entry.name.endswith(_PACKAGE_RECORDS)]


def has_own_packages(layer: Path) -> bool:
    return any(entry.name != _PATH_FILE for entry in _list_package_records(layer))


def fingerprint_packages(environment: Path) -> str:
    """Return a value that changes when an installer adds, replaces or removes a package, here or in a base."""
    records = sorted(
        (entry.name, entry.stat(follow_symlinks=False).st_mtime_ns) for entry in _list_package_records(environment)
    )
    base = environment / BASE_LINK
    base_fingerprint = fingerprint_packages(base) if base.is_symlink() else ""
    return hashlib.sha256(repr((records, base_fingerprint)).encode()).hexdigest()[:16]

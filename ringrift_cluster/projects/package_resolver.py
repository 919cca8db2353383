"""Has uv turn a package file into a pylock.toml that suits every node. Raises PackageError, BadProject and OSError."""

from __future__ import annotations

import contextlib
import os
import platform
import re
import sys
import sysconfig
import tomllib
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import tomli_w
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from executors.packages import lock_file
from executors.packages.lock_file import Package, Resolution
from executors.packages.uv_runner import PackageError, UvRunner
from executors.text import files as text_files
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.package_python import list_packages_without_wheel, remove_unusable_wheels

#: Matches a requirement with one version, and captures the name, the version and the marker.
PIN = re.compile(r"(\w[\w.-]*)(?:\[[^\]]*\])? *== *([^\s;]+)( ;[^#\\\n]*)?")
_PYPI, _PYPI_FILES = "https://pypi.org/simple", "https://files.pythonhosted.org/"


def read_toml(path: Path) -> dict[str, Any]:
    """Return nothing for a missing file."""
    try:
        return text_files.parse_toml(text_files.read(path)) if path.exists() else {}
    except ValueError as error:
        raise BadProject(f"cannot read {path.name}: {error}; correct it, or create it again") from error


class Resolver:
    """Resolves the file `source` of the project in `root`. `lines` are those of a requirements file."""

    def __init__(self, runner: UvRunner, root: Path, source: str, lines: Sequence[str], scratch: Path) -> None:
        self.runner, self.root, self.file, self._scratch = runner, root, root / source, scratch
        self._cwd = lock_file.find_working_dir(root, source)
        self.pyproject = read_toml(self._cwd / "pyproject.toml")
        #: The user's lock in the standard format, which `resolve` returns as it is.
        self.locked: Resolution | None = None
        #: The requirements that the user has written or that Poetry has locked.
        self.lines = list(lines)
        self._poetry_overrides: list[str] = []
        self._refresh_options = [] if runner.is_offline else ["--refresh"]
        command = ("pip", "compile", "-", "--python", sys.executable, "--emit-index-url", "--emit-find-links")
        sources = map(_normalize_source, re.findall(r"(?m)^--\S+ (.+)", runner.leave_project().run(*command)))
        # An index that the project names too may be missing from the settings of a node.
        project_text = _normalize_source(f"{lines} {self.pyproject.get('tool')} {read_toml(self._cwd / 'uv.toml')}")
        self._machine_sources = {_PYPI, *(source for source in sources if source not in project_text)}
        if self.file.name == "uv.lock":
            self._require_current_lock()
            options = ("--frozen", "--no-default-groups", "--python", sys.executable, "--format=pylock.toml")
            self.locked = tomllib.loads(runner.run("export", *options))
        elif self.file.name.startswith("pylock."):
            self.locked = read_toml(self.file)
        if self.locked is not None:
            indexes = {package["name"]: package.get("index", "") for package in self.locked["packages"]}
            self.locked = self._make_portable(self.locked, list(indexes.items()))

    def _require_current_lock(self) -> None:
        """Refuse a lock that lacks a dependency. uv's own check would reject another machine's mirror."""
        packages = read_toml(self.file).get("package", ())
        for requirement in map(Requirement, self.pyproject.get("project", {}).get("dependencies", ())):
            name = canonicalize_name(requirement.name)
            versions = [package.get("version") for package in packages if canonicalize_name(package["name"]) == name]
            is_locked = any(not version or requirement.specifier.contains(version, True) for version in versions)
            if not is_locked and not requirement.marker:
                raise BadProject(f"{self.file.name} lacks {requirement} of pyproject.toml; run `{self.file.stem} lock`")

    def convert_poetry_project(self, packed_paths: Collection[str]) -> None:
        """Resolve a converted copy of the project from now on, with the versions, hashes and commits of its lock."""
        if not self.pyproject:
            raise BadProject(f"{self.file.name} needs the project's pyproject.toml in the same directory")
        copy = self._scratch / "project"
        for path in packed_paths:
            (copy / path).parent.mkdir(parents=True, exist_ok=True)
            (copy / path).symlink_to(self.root.absolute() / path)
        self.root, self._cwd = copy, copy / self._cwd.relative_to(self.root)
        (self._cwd / "pyproject.toml").unlink()
        # uv needs a name, which Poetry does not.
        self.pyproject.setdefault("tool", {}).setdefault("poetry", {}).setdefault("name", "project")
        (self._cwd / "pyproject.toml").write_text(tomli_w.dumps(self.pyproject), "utf-8")
        options = ("--skip-lock", "--skip-uv-checks", "--package-manager=poetry", "--keep-current-build-backend")
        self.runner.run_program(f"{sysconfig.get_path('scripts')}/migrate-to-uv", *options, str(self._cwd))
        self.pyproject = read_toml(self._cwd / "pyproject.toml")
        # Unlike uv, Poetry searches further sources for a suitable version.
        settings = self.pyproject.get("tool", {}).get("uv", {})
        self.runner.yield_to_project({"index-strategy": "unsafe-first-match", **settings})
        if self.file.name == "poetry.lock":
            self._require_current_lock()
        for package in read_toml(self.file).get("package", ()):
            if (origin := package.get("source", {})).get("type") == "git":
                url = f"git+{origin['url']}@{origin['resolved_reference']}"
                folder = f"#subdirectory={origin['subdirectory']}" if origin.get("subdirectory") else ""
                self._poetry_overrides.append(f"{package['name']} @ {url}{folder}")
            hashes = "".join(f" --hash={file['hash']}" for file in package.get("files", ()))
            self.lines.append(f"{package['name']}=={package['version']}{hashes}")

    def resolve(
        self, python: str, preferred_pins: Sequence[str], constraints: Sequence[str] = (), torch_backend: str = ""
    ) -> Resolution:
        """Resolve once, for all platforms and a full Python version. The result keeps `preferred_pins` if it can."""
        if self.locked is not None:
            return remove_unusable_wheels(self.locked, python)
        if self.file.name == "poetry.lock":
            preferred_pins = [line.partition(" ")[0] for line in self.lines]
            # uv drops a mere preference that has no wheel for this Python. Poetry locks some packages in two versions.
            names = [pin.partition("==")[0] for pin in preferred_pins]
            constraints = [pin for pin, name in zip(preferred_pins, names, strict=True) if names.count(name) == 1]
        command = ["pip", "compile", f"--directory={self._cwd}", "-p", sys.executable, f"--python-version={python}"]
        command += [str(self._cwd / "pyproject.toml" if lock_file.is_toml_source(self.file.name) else self.file)]
        command += ["--constraints", self._write_lines("constraints.txt", constraints)]
        command += ["--torch-backend", torch_backend] if torch_backend else []
        if self._poetry_overrides:
            command += ["--overrides", self._write_lines("overrides.txt", self._poetry_overrides)]
        is_package = self.pyproject.get("tool", {}).get("uv", {}).get("package", "build-system" in self.pyproject)
        if is_package and lock_file.is_toml_source(self.file.name):
            command.append(self._write_lines("project.txt", ["-e ."]))
        with contextlib.suppress(PackageError):
            resolution = self._compile([*command, "--universal", "--fork-strategy=fewest"], preferred_pins)
            # In this mode, uv accepts a package that has wheels only for other versions of Python.
            if all("sdist" in package for package in list_packages_without_wheel(resolution, python)):
                return remove_unusable_wheels(resolution, python)
        # A directory of wheels may suit only this platform.
        environment = f"sys_platform == '{sys.platform}' and platform_machine == '{platform.machine()}'"
        return self._compile(command, preferred_pins) | {"environments": [environment]}

    def _compile(self, command: Sequence[str], preferred_pins: Sequence[str]) -> Resolution:
        # Only the format of requirements.txt names each package's index. uv does not notice a change of the files that
        # a build backend reads, unless it refreshes.
        options = ["--output-file", self._write_lines("result.txt", preferred_pins), "--emit-index-annotation"]
        self.runner.run(*command, *options, "--no-annotate", *self._refresh_options)
        self._refresh_options = []
        entries = re.split(r"\n(?=\S)", (self._scratch / "result.txt").read_text(encoding="utf-8"))
        pins = [(pin, entry.partition("# from ")[2].strip()) for entry in entries if (pin := PIN.match(entry))]
        pins_file = self._write_lines("pins.txt", [pin[0] for pin, _ in pins])
        resolution = tomllib.loads(self.runner.run(*command, "--constraints", pins_file, "--format=pylock.toml"))
        return self._make_portable(resolution, [(pin[1], index) for pin, index in pins])

    def _write_lines(self, name: str, lines: Sequence[str]) -> str:
        (self._scratch / name).write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        return (self._scratch / name).as_uri() if name != "result.txt" else str(self._scratch / name)

    def _make_portable(self, resolution: Resolution, indexes: Sequence[tuple[str, str]]) -> Resolution:
        """Remove this machine's paths, mirrors and logins. `indexes` pairs names of packages with their sources."""
        declared = {name for name, index in indexes if _normalize_source(index) not in self._machine_sources}
        for package in resolution["packages"]:
            self._keep_files_with_listed_hashes(package)
            is_on_pypi = all(file.get("url", "").startswith(_PYPI_FILES) for file in lock_file.list_files(package))
            is_any_index = lock_file.is_from_index(package) and (is_on_pypi or package["name"] not in declared)
            package.pop("index", None)
            package["tool"] = lock_file.ANY_INDEX if is_any_index else {}
            for file in lock_file.list_files(package):
                url = urlsplit(file.pop("url", ""))
                path = os.path.normpath(self._cwd.absolute() / file.pop("path", unquote(url.path)))
                if is_any_index and not is_on_pypi:
                    file["path"] = Path(path).name
                elif url.scheme not in ("", "file") or "vcs" in package:
                    file["url"] = re.sub(r"^(https?://)[^/]+@", r"\1", url.geturl())
                elif lock_file.is_from_index(package) and not Path(path).is_relative_to(self.root.absolute()):
                    file["url"] = Path(path).as_uri()
                else:
                    file["path"] = os.path.relpath(path, self.root)
        return resolution

    def _keep_files_with_listed_hashes(self, package: Package) -> None:
        """uv locks the files of the index, even if the user's file allows only some of them."""
        pins = [(pin, line) for line in self.lines if "--hash" in line and (pin := PIN.match(line))]
        pins = [(pin, line) for pin, line in pins if canonicalize_name(pin[1]) == package["name"]]
        if not pins or not lock_file.is_from_index(package):
            return
        text = " ".join(line for pin, line in pins if Version(pin[2]).public == Version(package["version"]).public)
        files = [file for file in lock_file.list_files(package) if f"sha256:{file['hashes'].get('sha256')}" in text]
        if not files:
            raise BadProject(
                f"no file of {package['name']} {package['version']} has a hash that {self.file.name} lists; check the "
                f"index, or create {self.file.name} again"
            )
        package["wheels"] = [file for file in package.get("wheels", ()) if file in files]
        if package.get("sdist") not in files:
            package.pop("sdist", None)


def _normalize_source(source: str) -> str:
    return re.sub(r"^file://|(?<=://)[^/]+@|/$", "", unquote(source))

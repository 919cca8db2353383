"""Finds the files that a check depends on, so that its result stays valid until one of them changes.

Every check depends on every file of the commit, with two exceptions: the pages of the manual and the modules of the
package `tests`. A check depends only on those modules that it runs, on the modules and pages that these name, and on
the helpers beside them.
"""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

from tests.support.release_check.checkout import list_file_hashes
from tests.support.selection import may_have_tests_of

#: An import, or a name in a string, such as the module of a child process.
_MODULE_NAME = re.compile(r"\b(tests(?:\.\w+)+)(?: import (\([^)]*\)|.*))?")
#: Python and pytest run these modules without an import.
_IMPLICIT_MODULES = ("__init__.py", "__main__.py", "conftest.py")
#: The end of a path in a string, such as a page, a program or a test that is passed to pytest.
_FILE_NAME = re.compile(r"""([\w-]+(?:/[\w-]+)*\.(?:md|py))(?:["']|::)""")
#: The modules of this directory are unrelated to each other, and are used only by name.
_SHARED_HELPERS = PurePosixPath("tests/support")
_PAGE_PATH = re.compile(r"docs/.*|mkdocs\.yml|((tests|examples)/.*/)?[^/]+\.md")


class Dependencies:
    def __init__(self, checkout: Path) -> None:
        self._checkout = checkout
        self._hashes = list_file_hashes(checkout)
        self._pages = set(filter(_PAGE_PATH.fullmatch, self._hashes))
        self._modules = set(filter(self._is_test_package_module, self._hashes))
        self._common_files = self._hashes.keys() - self._pages - self._modules
        self._helpers_by_directory: dict[PurePosixPath, list[str]] = defaultdict(list)
        self._files_by_name: dict[str, list[str]] = defaultdict(list)
        for path in map(PurePosixPath, self._modules | self._pages):
            if path.suffix == ".py" and not path.match("test_*.py") and path.parent != _SHARED_HELPERS:
                self._helpers_by_directory[path.parent].append(str(path))
            # Tests create files with these names, and do not mean those of the package `tests`.
            if not (path.is_relative_to("tests") and path.name in (*_IMPLICIT_MODULES, "README.md")):
                self._files_by_name[path.name].append(str(path))

    def _is_test_package_module(self, name: str) -> bool:
        """The programs in other directories are found by their paths, so any check may run them."""
        path = PurePosixPath(name)
        is_in_package = all(f"{directory}/__init__.py" in self._hashes for directory in path.parents[:-1])
        return name.startswith("tests/") and path.suffix == ".py" and is_in_package

    def hash_common_files(self) -> str:
        """Return a digest of the product, the build files and the test data."""
        return self.hash_files(self._common_files)

    def hash_files(self, names: Iterable[str]) -> str:
        return hashlib.sha256(repr([(name, self._hashes[name]) for name in sorted(names)]).encode()).hexdigest()[:12]

    def list_files(self, target: str, recipe: str, paths: tuple[str, ...] = ()) -> set[str]:
        """Return the files of a make target. `paths` are the prefixes of further files that the target reads."""
        waiting = [name for name in self._hashes if name.startswith(paths) or self._has_tests_of(target, name)]
        waiting += self._iter_named_files(recipe)
        used: set[str] = set()
        # A module can load a helper beside it by a computed name.
        helpers: set[str] = set()
        while waiting:
            name = waiting.pop()
            if name not in used and name in self._modules:
                waiting += self._iter_named_files((self._checkout / name).read_text())
                for directory in PurePosixPath(name).parents:
                    helpers.update(self._helpers_by_directory[directory])
                    waiting += self._modules.intersection(f"{directory}/{file}" for file in _IMPLICIT_MODULES)
            used.add(name)
        return used | helpers | self._common_files

    def _has_tests_of(self, target: str, name: str) -> bool:
        is_test_file = name in self._modules and PurePosixPath(name).match("test_*.py")
        return is_test_file and may_have_tests_of(target, self._checkout / name, self._checkout)

    def _iter_named_files(self, text: str) -> Iterator[str]:
        for module, imported_names in _MODULE_NAME.findall(text):
            for member in ("__init__", *re.findall(r"\w+", imported_names)):
                path = PurePosixPath(*module.split("."), member)
                # The name can continue with an attribute of the module.
                stems = (path, path / "__init__", *path.parents)
                yield from self._modules.intersection(f"{stem}.py" for stem in stems)
        for ending in _FILE_NAME.findall(text):
            yield from (name for name in self._files_by_name[PurePosixPath(ending).name] if name.endswith(ending))

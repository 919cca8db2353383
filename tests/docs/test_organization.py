"""Pages for users keep to what a user has and needs, and every page can be found."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ringrift_cluster import __version__
from tests.docs.test_documents import DOCS, FENCED_BLOCK, LINK, ROOT, broken_links, inline_code

MANUAL = ROOT / "docs"
PAGES = sorted(MANUAL.rglob("*.md"))
GUIDES = [page for page in PAGES if page.parent.name in ("tutorials", "training", "operations")]
USER_PAGES = [page for page in PAGES if page.parent.name not in ("internals", "reference")]
#: Matches an installation of this project from a package index, with or without extras.
INSTALLATION_BY_NAME = re.compile(
    r"\binstall (?:--?[\w-]+ )*['\"`]*ringrift-cluster(?:\[[\w,]+\])?(?![\w/\[-]| @)", re.I
)


def name_page(page: Path) -> str:
    return str(page.relative_to(MANUAL))


def find_make_targets(text: str) -> set[str]:
    """Return the targets of this project's makefiles that the code in a page runs. An engine can have its own."""
    makefiles = (ROOT / "Makefile").read_text() + (ROOT / "tests" / "long_checks.mk").read_text()
    project_targets = set(re.findall(r"^([a-z-]+):", makefiles, flags=re.MULTILINE))
    code = "\n".join([*inline_code(text), *(body for _, body in FENCED_BLOCK.findall(text))])
    return set(re.findall(r"^[ $]*make ([a-z-]+)", code, flags=re.MULTILINE)) & project_targets


def test_only_the_upgrade_guide_explains_feature_levels_to_users() -> None:
    pages = [page for page in USER_PAGES if re.search(r"feature\s+level", page.read_text(), flags=re.IGNORECASE)]
    assert [name_page(page) for page in pages] == ["operations/upgrading.md"]


def test_only_the_pages_on_upgrades_name_earlier_releases() -> None:
    earlier_release = re.compile(rf"(?<![\w.])(?!{re.escape(__version__)})0\.\d+\.0(?![\w.]*\w)")
    pages = [page for page in PAGES if page.parent.name != "internals" and earlier_release.search(page.read_text())]
    assert [name_page(page) for page in pages] == ["operations/upgrading.md", "reference/compatibility.md"]


def test_only_the_demo_needs_a_make_target() -> None:
    pages = [page for page in USER_PAGES if find_make_targets(page.read_text())]
    assert [name_page(page) for page in pages] == ["tutorials/demo.md"]


@pytest.mark.parametrize(
    ("command", "is_by_name"),
    [
        ("pip install ringrift-cluster", True),
        ("pip install -U 'ringrift-cluster[s3]'", True),
        ("pip install '.[s3]'", False),
        ("pip install 'ringrift-cluster[s3] @ git+https://example.com/repository'", False),
    ],
)
def test_an_installation_by_name_is_recognized(command: str, is_by_name: bool) -> None:
    assert bool(INSTALLATION_BY_NAME.search(command)) == is_by_name


def test_no_page_or_message_installs_the_project_by_name() -> None:
    sources = [path for package in ("ringrift_cluster", "executors") for path in (ROOT / package).rglob("*.py")]
    assert [path for path in (*DOCS, *sources) if INSTALLATION_BY_NAME.search(path.read_text())] == []


def test_the_navigation_lists_each_page_once() -> None:
    listed_pages = re.findall(r"^ +- (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), flags=re.MULTILINE)
    assert sorted(listed_pages) == sorted(name_page(page) for page in PAGES)


def test_the_overview_links_to_every_guide() -> None:
    linked_pages = {file for file, _ in LINK.findall((MANUAL / "index.md").read_text())}
    assert {name_page(page) for page in GUIDES} - linked_pages == set()


def test_the_links_outside_the_manual_lead_to_files_and_headings() -> None:
    documents = [ROOT / "CONTRIBUTING.md", *(ROOT / "examples").rglob("*.md"), *(ROOT / "tests").rglob("*.md")]
    assert {document: links for document in documents if (links := broken_links(document, document.read_text()))} == {}


def test_the_pages_that_the_source_names_exist() -> None:
    directories = ("ringrift_cluster", "statemachine", "executors", "examples")
    patterns = ("*.py", "*.toml", "*.md", "*.yml", "*.yaml")
    files = [path for directory in directories for pattern in patterns for path in (ROOT / directory).rglob(pattern)]
    named_pages = {name for path in files for name in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())}
    assert named_pages
    assert {name for name in named_pages if not (ROOT / name).is_file()} == set()

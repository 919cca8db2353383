"""Which templates share a cache."""

from __future__ import annotations

from executors.jobs.cache_names import build_cache_name
from statemachine.settings.templates import Template


def test_the_stages_of_a_project_or_a_tree_share_a_cache() -> None:
    play, train = Template(("play",), project="go"), Template(("train",), project="go")
    assert build_cache_name(play, "selfplay") == build_cache_name(train, "training")
    play, train = Template(("play",), tree="/opt/go"), Template(("train",), tree="/opt/go/")
    assert build_cache_name(play, "selfplay") == build_cache_name(train, "training")


def test_different_owners_get_different_plain_file_names() -> None:
    owners = ["go", "Go", "a/b", "a-b", "..", "x.gone", "a" + "x" * 300, "b" + "x" * 300]
    names = [build_cache_name(Template(("run",), project=owner), "t") for owner in owners]
    names += [build_cache_name(Template(("run",), tree=f"/{owner}"), "t") for owner in owners]
    names += [build_cache_name(Template(("run",)), owner) for owner in owners]
    assert len({name.lower() for name in names}) == len(names)
    assert all(name.replace("-", "").isalnum() and len(name) < 255 for name in names)

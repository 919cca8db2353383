"""Every part of a player reaches the evaluation program, or the player is refused."""

from __future__ import annotations

import pytest

from executors.engines import version_players
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.projects.versions import find_versions_to_keep
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.plans import StartPlan
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Format
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    train_candidate,
)

MASTER = ProjectVersion("a" * 64, commit="1111111111111111", build=("make",))
PATCH = ProjectVersion("b" * 64, commit="2222222222222222", build=("make",))
EMBEDDING = ProjectVersion("c" * 64, commit="3333333333333333", model_build=('cp "$RINGRIFT_MODEL" net',))

MODELS, TREES = ("{a}", "{b}"), ("{tree_a}", "{tree_b}")
LABELS, OPTIONS = ("{participant_a}", "{participant_b}"), ("{options_a}", "{options_b}")


def build_cluster(*argv: str, selected: ProjectVersion = MASTER) -> StateMachineCluster:
    versions = tuple(dict.fromkeys((MASTER, PATCH, selected)))
    return given(
        define_template(),
        define_game_config(),
        *train_candidate("new"),
        change_setting("project/engine", ProjectVersions(versions, selected.digest)),
        change_setting(f"template/{TEMPLATE}", Template(("referee", *argv), project="engine")),
    )


def resolve_display_name(cluster: StateMachineCluster, word: str) -> str | None:
    """Return the name under which a player is shown, or None if it is refused."""
    resolver = PlayerNameResolver(cluster.state, CONFIG)
    try:
        (player,) = resolver.resolve_player_names([word])
    except Problem:
        return None
    return resolver.build_display_names([player])[player]


@pytest.mark.parametrize(
    ("argv", "word", "expected"),
    [
        ((*MODELS, *TREES), "g1@git:2222", "g1@git:2222222222"),
        ((*MODELS, *TREES), "g1-g9@git:2222", "g1@git:2222222222"),
        ((*MODELS, *TREES), "g1@current", "g1@git:1111111111"),
        ((*MODELS, *TREES), "g1@version:2222", "g1@git:2222222222"),
        ((*MODELS, *TREES, *OPTIONS), "g1@git:2222,Hash=1", "g1@git:2222222222,Hash=1"),
        ((*MODELS, *TREES), "g1@git:2222,Hash=1", None),
        ((*MODELS, *TREES, *LABELS), "g1@git:9999", None),
        ((*MODELS, *TREES, *LABELS), "g1@git:", None),
        ((*MODELS, *TREES, *LABELS), "random@git:2222", None),
        ((*MODELS, *TREES, *LABELS), "git:2222@g1", None),
        ((*TREES, *LABELS), "g1@git:2222", None),
        (("{a}", *TREES), "g1@git:2222", None),
        ((*MODELS, "{tree_a}"), "g1@git:2222", None),
        ((*MODELS, *LABELS, "{engine}"), "g1@git:2222", None),
        ((*MODELS, *LABELS, "{engine}"), "g1@current", None),
        ((*MODELS, *TREES, "{engine}"), "g1@nodes:300@git:2222", None),
        ((*MODELS, *TREES, "{engine}"), "g1@git:2222@nodes:300", None),
        ((*MODELS, *TREES, "{engine}"), "g1@fast/options:123456789012", None),
        ((*MODELS, *TREES, *LABELS), "g1@patch", None),
        ((*MODELS, *TREES, *LABELS), "g1@gti:patch", None),
        ((*MODELS, *TREES, *LABELS), "g1@commit:2222", None),
        ((*MODELS, *TREES, *LABELS), "g1@nodes:300", "g1@nodes:300"),
        ((*MODELS, *TREES, "{engine}"), "g1@fast", "g1@fast"),
        ((*MODELS, *LABELS), "g1@fast", "g1@fast"),
        (TREES, "g1", "g1"),  # The program of a training project may read its models from spec.json.
    ],
)
def test_a_player_is_accepted_only_if_the_program_receives_each_part(
    argv: tuple[str, ...], word: str, expected: str | None
) -> None:
    assert resolve_display_name(build_cluster(*argv), word) == expected


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("g1", "g1"),
        ("g1@git:3333", "g1@git:3333333333"),
        ("git:2222", "git:2222222222"),
        ("g1@git:2222", None),  # This version would play with its own network.
        ("current", None),  # This version has no engine without a model.
        ("random", None),
    ],
)
def test_a_model_can_reach_the_engine_through_its_build(word: str, expected: str | None) -> None:
    assert resolve_display_name(build_cluster(*TREES, *LABELS, selected=EMBEDDING), word) == expected


def test_a_model_is_refused_after_a_rollback_to_a_version_that_does_not_embed_it() -> None:
    cluster = build_cluster(*TREES, selected=EMBEDDING)
    cluster.apply_steps(change_setting("project/engine", ProjectVersions((MASTER, EMBEDDING), MASTER.digest)))
    assert resolve_display_name(cluster, "g1") is None


@pytest.mark.parametrize("word", ["git:2222", "current", "g1@git:2222", "g1@nodes:3,Hash=1"])
def test_the_opponent_of_a_gating_match_has_no_code_version_or_options(word: str) -> None:
    cluster = build_cluster(*MODELS, *TREES, *LABELS, *OPTIONS)
    with pytest.raises(Problem):
        PlayerNameResolver(cluster.state, CONFIG).resolve_gating_player(word)


def test_the_job_gets_the_model_and_the_version_which_stays_listed() -> None:
    cluster = build_cluster(*MODELS, *TREES, "{engine}")
    players = PlayerNameResolver(cluster.state, CONFIG).resolve_player_names(["g1@git:2222", "g1"])
    cluster.apply_steps(StartPlan("t", CONFIG, Format.FIXED, tuple(players), 2))
    (item,) = advance_match_plans(cluster.state)
    assert [source.digest for source in item.inputs] == [digest_of("new")] * 2
    named = [version_players.extract_build_digest_prefix(item.params[f"participant_{side}"]) for side in "ab"]
    assert (named, "engine" in item.params) == ([PATCH.digest[:12], ""], False)
    assert PATCH.digest in find_versions_to_keep(cluster.state)

"""Below feature level 4, no job relies on a placeholder that the nodes of release 0.3.0 cannot fill in."""

from __future__ import annotations

import pytest

from executors.jobs import templates
from ringrift_cluster.api.admission.players import PlayerNameResolver
from ringrift_cluster.api.admission.work import validate_item_against_template
from ringrift_cluster.projects.stage_layout import iter_unsupported_placeholder_warnings
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.feature_levels import AUTOMATIC_PLACEHOLDERS, JOB_CACHES, OPENING_SEEDS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from tests.support.state_machine import CONFIG, TEMPLATE, add_work, change_setting, define_game_config, digest_of, given

SETTING = f"template/{TEMPLATE}"


@pytest.mark.parametrize("name", sorted(templates.LATER))
def test_a_new_placeholder_needs_a_value_or_its_feature_level(name: str) -> None:
    level = {"opening_seed": OPENING_SEEDS, "cache": JOB_CACHES}.get(name, AUTOMATIC_PLACEHOLDERS)
    argv = ("program", f"--value={{{name}}}")
    program, with_default = Template(argv, tree="/code"), Template(argv, tree="/code", defaults={name: "1"})
    cluster = given(change_setting(SETTING, program), change_setting("template/other", with_default), level=level - 1)
    assert name in validate_item_against_template(cluster.state, add_work("w"))
    assert not validate_item_against_template(cluster.state, add_work("w", params={name: "1"}))
    assert not validate_item_against_template(cluster.state, add_work("w", template="other"))
    assert name in "".join(iter_unsupported_placeholder_warnings("training", program, (), level - 1))
    assert not [
        *iter_unsupported_placeholder_warnings("training", program, (name,), level - 1),
        *iter_unsupported_placeholder_warnings("training", program, (), level),
    ]
    cluster.apply_steps(RaiseFeatureLevel(level))
    assert not validate_item_against_template(cluster.state, add_work("w"))


@pytest.mark.parametrize("raised_level", [AUTOMATIC_PLACEHOLDERS, SUPPORTED_FEATURE_LEVEL])
def test_a_code_version_plays_from_level_4_on(raised_level: int) -> None:
    digest = digest_of("code")
    cluster = given(
        change_setting("project/engine", ProjectVersions((ProjectVersion(digest),), digest)),
        change_setting(SETTING, Template(("match", "{tree_a}", "{tree_b}"), project="engine")),
        define_game_config(),
        level=AUTOMATIC_PLACEHOLDERS - 1,
    )
    with pytest.raises(Problem):
        PlayerNameResolver(cluster.state, CONFIG).resolve_player_names(["current"])
    cluster.apply_steps(RaiseFeatureLevel(raised_level))
    assert PlayerNameResolver(cluster.state, CONFIG).resolve_player_names(["current"]) == [f"build:{digest[:12]}"]

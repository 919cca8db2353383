"""A project's settings identify the builds of its code versions."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.feature_levels import PROJECT_PACKAGES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.versioned_structs import convert_to_feature_level, minimum_feature_level
from tests.support.state_machine import digest_of

PLAIN = ProjectVersion(digest_of("code"))
EMBEDDING = replace(PLAIN, model_build=("make",))


def test_the_commands_for_a_model_are_part_of_a_build():
    assert PLAIN.has_same_build(replace(PLAIN, commit="abc"))
    assert not PLAIN.has_same_build(EMBEDDING)


def test_nodes_of_earlier_releases_never_receive_a_version_with_packages():
    assert minimum_feature_level(PLAIN) < PROJECT_PACKAGES
    assert minimum_feature_level(replace(PLAIN, packages="requirements.txt")) == PROJECT_PACKAGES


def test_a_project_converts_to_every_feature_level():
    project = ProjectVersions(versions=(PLAIN,), selected=PLAIN.digest)
    for level in range(1, SUPPORTED_FEATURE_LEVEL + 1):
        assert convert_to_feature_level(project, level).versions[0].digest == PLAIN.digest


def test_a_project_embeds_models_if_any_version_does():
    older = replace(EMBEDDING, digest=digest_of("older code"))
    assert not ProjectVersions(versions=(PLAIN,), selected=PLAIN.digest).embeds_models
    assert ProjectVersions(versions=(older, PLAIN), selected=PLAIN.digest).embeds_models

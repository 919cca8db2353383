"""The setting project/NAME: the uploaded code versions of a project, and the version that new jobs run."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from statemachine.feature_levels import MODEL_BUILDS, PROJECT_PACKAGES, VARIETY_CHECKS
from statemachine.types import Digest, Natural, Short, Text
from statemachine.versioned_structs import SinceLevel

COMMIT, DIRTY = "commit", "-dirty"
#: Maximum length of a commit hash with the `DIRTY` suffix, allowing for SHA-256 Git repositories.
MAX_COMMIT = 64 + len(DIRTY)
#: Maximum number of versions of one project, including those that are retained because they are in use.
MAX_VERSIONS = 100


class ProjectVersion(Struct, frozen=True, forbid_unknown_fields=True):
    """A code version: an archive of a project's files."""

    #: The digest of the archive, which is stored as an artifact.
    digest: Digest
    #: The Git commit, or empty if the project is not a Git checkout.
    commit: Short = ""
    #: Whether the files matched that commit.
    clean: bool = True
    #: When the archive was created, according to the clock of the machine that created it.
    packed_at_ms: Natural = 0
    #: Commands that each machine runs once in the unpacked directory, before its first job of this version.
    build: Annotated[tuple[Text, ...], Meta(max_length=32)] = ()
    #: The relative path of the Python interpreter that the build creates. If empty, the template's is used.
    python: Short = ""
    #: A fingerprint of the project file that defines the stages. Empty if the project has no such file.
    stages: Short = ""
    #: Commands that each machine runs once per model, in a copy of the built directory. The variable RINGRIFT_MODEL
    #: holds the path of the model.
    model_build: Annotated[Annotated[tuple[Text, ...], Meta(max_length=32)] | UnsetType, SinceLevel(MODEL_BUILDS)] = (
        UNSET
    )
    #: The file that lists the version's Python packages. The archive has its resolution, which each machine installs
    #: before `build`.
    packages: Annotated[Short | UnsetType, SinceLevel(PROJECT_PACKAGES)] = UNSET
    #: Whether a trial has shown that the games of the evaluation differ. False if the check was skipped or could not
    #: tell. Absent if the project has no `ringrift.toml`, or if the version was added below feature level 10.
    has_varied_games: Annotated[bool | UnsetType, SinceLevel(VARIETY_CHECKS)] = UNSET

    def revision(self, digits: int = 64) -> str:
        """Return the Git commit, with a `-dirty` suffix if files were modified. Return an empty string without Git."""
        suffix = DIRTY if self.commit and not self.clean else ""
        return self.commit[:digits] + suffix

    def has_same_build(self, other: ProjectVersion) -> bool:
        """Return whether two versions have the same files and build commands."""
        return (self.digest, self.build, self.model_build) == (other.digest, other.build, other.model_build)

    @property
    def title(self) -> str:
        """The version's name in messages."""
        of_commit = f" of commit {self.revision(10)}" if self.commit else ""
        return self.digest[:12] + of_commit


class ProjectVersions(Struct, frozen=True, forbid_unknown_fields=True):
    """The versions of one project, oldest first."""

    #: The retained versions, oldest first.
    versions: Annotated[tuple[ProjectVersion, ...], Meta(min_length=1, max_length=MAX_VERSIONS)]
    #: The digest of the version that new jobs run.
    selected: Digest
    #: The directory that the project was first uploaded from. Another directory of the same name is a different
    #: project.
    checkout: Text = ""
    #: The digest of the previously selected version, or empty if there was none.
    before: Short = ""

    @property
    def embeds_models(self) -> bool:
        """Whether any version builds the model into its engine."""
        return any(version.model_build for version in self.versions)

    def with_selected_version(self, digest: str) -> ProjectVersions:
        """Return a copy in which `digest` is the selected version."""
        return self if digest == self.selected else replace(self, selected=digest, before=self.selected)

    def find(self, digest: str) -> ProjectVersion | None:
        return next((version for version in self.versions if version.digest == digest), None)

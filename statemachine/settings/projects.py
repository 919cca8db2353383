"""The setting project/NAME: the uploaded code versions of a project, and the version that new jobs run."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from statemachine.types import Digest, Natural, Short, Text

COMMIT, DIRTY = "commit", "-dirty"
#: characters of a commit with that mark, also where git names commits by sha256
MAX_COMMIT = 64 + len(DIRTY)


class ProjectVersion(Struct, frozen=True, forbid_unknown_fields=True):
    """A packed copy of a project's files."""

    #: of the packed file, an artifact
    digest: Digest
    #: where git has it: the commit, and whether the files were those of the commit
    commit: Short = ""
    clean: bool = True
    #: who packed it when, by the clock of that machine
    packed_at_ms: Natural = 0
    #: commands that a machine runs once in the unpacked files, before the first job of this version
    build: Annotated[tuple[Text, ...], Meta(max_length=32)] = ()
    #: the Python of its programs, made by the build, as a path below the files; empty: that of the template
    python: Short = ""
    #: changes whenever the project's file does that names its stages; empty: it has none
    stages: Short = ""

    def revision(self, digits: int = 64) -> str:
        """What git calls it, with a mark where files differed from the commit; empty for files without git."""
        return f"{self.commit[:digits]}{'' if self.clean or not self.commit else DIRTY}"

    @property
    def title(self) -> str:
        """How a sentence calls it."""
        return f"{self.digest[:12]}{f' of commit {self.revision(10)}' if self.commit else ''}"


class ProjectVersions(Struct, frozen=True, forbid_unknown_fields=True):
    """The versions of one project, oldest first."""

    versions: Annotated[tuple[ProjectVersion, ...], Meta(min_length=1, max_length=100)]
    #: the digest of the version that new jobs run
    selected: Digest
    #: the folder that it was first packed from: another one that is called alike is another project
    checkout: Text = ""
    #: the digest of the version that new jobs ran before; empty: there was none
    before: Short = ""

    def choose(self, digest: str) -> ProjectVersions:
        """With another version for new jobs."""
        return self if digest == self.selected else replace(self, selected=digest, before=self.selected)

    def find(self, digest: str) -> ProjectVersion | None:
        return next((one for one in self.versions if one.digest == digest), None)

"""Indexes of artifacts."""

from __future__ import annotations

from collections import Counter

from statemachine.indexes.groups import add_or_remove_sorted_entry, adjust_count
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.artifacts import SWEEP_RESULTS, Artifact

#: A games file as (seq, digest, config, game count, whether it was imported, its holders as one string). Retention
#: reads every file of a training window in each pass, and looking up tens of thousands of rows would block the
#: consensus thread.
GamesEntry = tuple[int, str, str, int, bool, str]


def _has_same_games(old: Artifact, new: Artifact) -> bool:
    """Return whether a change leaves a file's entries in the indexes of games as they are."""
    is_same_file = old.seq == new.seq and old.config == new.config and old.job == new.job
    return is_same_file and old.counts is new.counts and old.holders is new.holders


def _game_file_index_entry(artifact: Artifact) -> GamesEntry:
    return (
        artifact.seq,
        artifact.digest,
        artifact.config,
        artifact.counts.get("games", 0),
        not artifact.job,
        " ".join(artifact.holders),
    )


class ArtifactIndexes:
    """Indexes of artifacts by kind, config and holder."""

    def __init__(self) -> None:
        super().__init__()
        #: (seq, digest) of the artifacts of each (kind, config), oldest first.
        self.artifacts: dict[tuple[str, str], SortedTuples[tuple[int, str]]] = {}
        #: Artifacts of kind `games` by config, oldest first.
        self.games: dict[str, SortedTuples[GamesEntry]] = {}
        #: (seq, digest) of the files from `QueueGames`, by config and by whether they await training, oldest first.
        self.queued_imports: dict[tuple[str, bool], SortedTuples[tuple[int, str]]] = {}
        #: (file count, bytes) by holder and then by (kind, config), including copies suspected of corruption.
        self.held: dict[str, dict[tuple[str, str], tuple[int, int]]] = {}
        #: The digests of each holder's artifacts, including copies suspected of corruption.
        self.digests_by_holder: dict[str, set[str]] = {}
        #: Artifacts that have a copy suspected of corruption.
        self.doubted: set[str] = set()
        #: The number of artifacts of each kind that have no holder.
        self.counts_without_holder: Counter[str] = Counter()
        #: The total size of one copy of each artifact that has a holder, by kind.
        self.stored_bytes_by_kind: dict[str, int] = {}
        #: The archives with the results of commands that have no holder.
        self.lost_archives: set[str] = set()

    def held_bytes(self, holder: str) -> int:
        """Return the total size of a holder's artifacts."""
        return sum(size_bytes for _, size_bytes in self.held.get(holder, {}).values())

    def _index_artifact(self, key: str, old: Artifact | None, new: Artifact | None) -> bool:
        artifact = new or old
        assert artifact is not None
        if old is None or new is None:
            add_or_remove_sorted_entry(
                self.artifacts, (artifact.kind, artifact.config), (artifact.seq, key), 1 if old is None else -1
            )
        if artifact.kind == "games" and not (old and new and _has_same_games(old, new)):
            for version, delta in ((old, -1), (new, 1)):
                if version is not None:
                    add_or_remove_sorted_entry(self.games, version.config, _game_file_index_entry(version), delta)
                if version is not None and version.awaits_training is not None:
                    group = version.config, version.awaits_training
                    add_or_remove_sorted_entry(self.queued_imports, group, (version.seq, key), delta)
        old_holders = old.holders if old is not None else ()
        new_holders = new.holders if new is not None else ()
        if old_holders != new_holders:
            for holder in new_holders:
                if holder not in old_holders:
                    self._update_holder_totals(holder, artifact, 1)
            for holder in old_holders:
                if holder not in new_holders:
                    self._update_holder_totals(holder, artifact, -1)
        if old is not None and not old_holders:
            self.counts_without_holder -= Counter([old.kind])
            self.lost_archives.discard(key)
        if new is not None and not new_holders:
            self.counts_without_holder[new.kind] += 1
            if new.kind == SWEEP_RESULTS:
                self.lost_archives.add(key)
        if bool(old_holders) != bool(new_holders) and artifact.size_bytes:
            adjust_count(self.stored_bytes_by_kind, artifact.kind, artifact.size_bytes * (1 if new_holders else -1))
        if new is not None and new.doubted:
            self.doubted.add(key)
        else:
            self.doubted.discard(key)
        return False

    def _update_holder_totals(self, holder: str, artifact: Artifact, delta: int) -> None:
        """Record that a holder gained (1) or lost (-1) a copy of an artifact."""
        digests = self.digests_by_holder.setdefault(holder, set())
        if delta > 0:
            digests.add(artifact.digest)
        else:
            digests.discard(artifact.digest)
        groups = self.held.setdefault(holder, {})
        files, size_bytes = groups.get((artifact.kind, artifact.config), (0, 0))
        if files + delta:
            groups[artifact.kind, artifact.config] = (files + delta, size_bytes + delta * artifact.size_bytes)
            return
        del groups[artifact.kind, artifact.config]
        if not groups:
            del self.held[holder], self.digests_by_holder[holder]

"""Chooses the node from which a backup requests each file.

A request goes to a node that holds the file, if the user has named one, because any other node must first fetch the
file. The token is never sent to other nodes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import batched, groupby

from executors.types import SMALL_FILE_BYTES
from ringrift_cluster.cli.commands.backup_snapshot import ListedFile
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.artifact_reader import WantedFile

#: The number of consecutive small files whose order may change. A file that is put off for long could expire.
MAX_REORDERED_FILES = 1024


class FileSources:
    """The nodes of a client that respond."""

    def __init__(self, client: Client) -> None:
        self._session = session = client.session
        self._urls_by_node: dict[str, str] = {}
        first_url = session.current_url
        for url in [first_url, *session.other_urls]:
            session.return_to_node(url)
            with suppress(ClientError), session.without_retries():
                self._urls_by_node[client.leader().node_id] = url
        session.return_to_node(next(iter(self._urls_by_node.values()), first_url))

    def find_source(self, file: ListedFile) -> str:
        """Return the holder from which a file is requested, or an empty string if no holder can be asked."""
        silent_urls = self._session.silent_urls
        holders = (node for node, url in self._urls_by_node.items() if node in file.holders and url not in silent_urls)
        return next(holders, "")

    def locate_file(self, file: ListedFile) -> WantedFile:
        return WantedFile(file.digest, file.size_bytes, self._urls_by_node.get(self.find_source(file), ""))

    def group_small_files(self, files: Iterable[ListedFile]) -> Iterator[ListedFile]:
        """Put the small files of each source next to each other, so that they share requests."""
        for is_small, consecutive_files in groupby(files, lambda file: file.size_bytes <= SMALL_FILE_BYTES):
            for group in batched(consecutive_files, MAX_REORDERED_FILES if is_small else 1, strict=False):
                yield from sorted(group, key=self.find_source)

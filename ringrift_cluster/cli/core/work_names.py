"""Shows work items and jobs under the dashboard's names, such as `Gating g2, batch 1`, and accepts those names."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import batched
from urllib.parse import quote

from ringrift_cluster.cli.render.format import Abbreviated
from ringrift_cluster.cli.render.table import Fields, Printable, Table
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.protocol.work import WorkName, WorkNames, WorkNamesQuery

#: The URL of a request is limited to 8 KiB.
MAX_QUERY_BYTES = 7_000
#: A command in backquotes, or else a word with at least two hyphens, which may be a generated ID.
_COMMAND_OR_ID = re.compile(r"`[^`]*`|(?<![\w./-])(\w[\w.]*-[\w.]*-[\w.-]*\w)")


def fetch_work_names(client: Client, ids: Iterable[str]) -> dict[str, WorkName]:
    """Return the name of each ID that has one."""
    unique_ids, names = list(dict.fromkeys(ids)), dict[str, WorkName]()
    longest_id_bytes = max((len(quote(f"{work_id},", safe="")) for work_id in unique_ids), default=1)
    # Names are a convenience, and a token may lack the scope.
    with suppress(ClientError):
        for batch in batched(unique_ids, max(MAX_QUERY_BYTES // longest_id_bytes, 1), strict=False):
            query = WorkNamesQuery(ids=",".join(batch))
            names |= client.run(client.session.get("/work_names", WorkNames, query)).names
    return {work_id: name for work_id, name in names.items() if name.config}


def format_full_name(name: WorkName) -> str:
    return f"{name.name} ({name.config})"


def label_ids(names: Mapping[str, WorkName], ids: Iterable[str], *, with_configs: bool) -> dict[str, str]:
    """Return the table cell of each ID. With `with_configs`, a name includes its config."""
    labels = {work_id: format_full_name(name) if with_configs else name.name for work_id, name in names.items()}
    return {work_id: Abbreviated(work_id, labels[work_id]) if work_id in labels else work_id for work_id in ids}


def replace_ids_with_names(client: Client, text: str) -> str:
    """Name the generated IDs in a message of the cluster, except within a command."""
    names = fetch_work_names(client, filter(None, _COMMAND_OR_ID.findall(text)))
    return _COMMAND_OR_ID.sub(lambda word: format_full_name(names[word[0]]) if word[0] in names else word[0], text)


def name_work_in_part(client: Client, part: Printable) -> Printable:
    """Name the generated IDs in a line, or in the sentences of fields or a table. An ID that stands alone remains."""

    def name_work_in[T](value: T) -> T | str:
        if not isinstance(value, str) or " " not in value:
            return value
        named_text = replace_ids_with_names(client, value)
        return value if named_text == value else named_text  # Only the original has its styles.

    if isinstance(part, Fields):
        return Fields({label: name_work_in(value) for label, value in part.values.items()})
    if isinstance(part, Table):
        return replace(part, rows=[list(map(name_work_in, row)) for row in part.rows])
    return name_work_in(part)

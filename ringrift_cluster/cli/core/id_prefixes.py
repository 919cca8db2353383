"""Resolves a unique prefix of an ID, or an ID that a table has shortened or named, to the complete ID."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count, islice
from operator import attrgetter
from typing import Any

from executors.text.plurals import format_names
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.work_names import fetch_work_names, format_full_name
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.cli.render.shorten import ELLIPSIS
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.protocol.base import ALL_ROWS, MAX_PAGE_SIZE

#: An error about an ambiguous prefix lists at most this many IDs.
MAX_LISTED = 10
#: A readable name is looked up among this many of the newest jobs or work items.
MAX_NAMED_IDS = 1_000
#: The longest text that a node searches for.
MAX_SEARCH_CHARS = 256


def fetch_all_pages(read_page: Callable[[Any], Any], query_type: Callable[..., Any]) -> Iterator[Any]:
    """Yield every page of a list endpoint."""
    page = read_page(query_type(limit=MAX_PAGE_SIZE))
    yield page
    while page.next:
        page = read_page(query_type(limit=MAX_PAGE_SIZE, after=page.next))
        yield page


def _search_ids(client: Client, kind: str, words: str) -> Iterator[str]:
    """Yield the IDs of the jobs or work items whose text has all these words, newest first."""
    from ringrift_cluster.protocol import tables

    searches: dict[str, tuple[str, Any, Any, str]] = {
        "item": ("/search/work", tables.WorkTable, tables.WorkSearch, "work_id"),
        "job": ("/search/jobs", tables.JobTable, tables.JobSearch, "job"),
    }
    path, table_type, query_type, id_field = searches[kind]
    for offset in count(0, MAX_PAGE_SIZE):
        query = query_type(text=words[:MAX_SEARCH_CHARS], limit=MAX_PAGE_SIZE, offset=offset)
        table = client.run(client.session.get(path, table_type, query))
        yield from map(attrgetter(id_field), table.rows)
        if offset + MAX_PAGE_SIZE >= table.total:
            return


def _fetch_candidate_ids(client: Client, kind: str, words: str = "") -> Iterator[str]:
    """Yield at least the IDs that contain all these words. The node filters its largest tables."""
    # Imported here because a command with an exact ID does not need these modules.
    from ringrift_cluster.protocol import match_plans, player_tests, searches, ssh_tournaments

    if kind in ("item", "job"):
        yield from _search_ids(client, kind, words)
        return
    endpoints: dict[str, tuple[Callable[[Any], Any], Callable[..., Any], str, str]] = {
        "test": (client.tests, player_tests.PlayerTestFilter, "tests", "test_id"),
        "tournament": (client.tournaments, match_plans.PlanFilter, "tournaments", "tournament_id"),
        "ssh-tournament": (client.ssh_tournaments, ssh_tournaments.SshTournamentQuery, "runs", "run_id"),
        "search": (client.searches, searches.SearchFilter, "searches", "search_id"),
    }
    read_page, query_type, rows_field, id_field = endpoints[kind]
    for page in fetch_all_pages(read_page, query_type):
        yield from map(attrgetter(id_field), getattr(page, rows_field))


def _fetch_ids_with_prefix(client: Client, kind: str, prefix: str) -> set[str]:
    if kind == "test":  # Tests never expire, so there can be too many to download.
        return {test.test_id for test in client.tests(id_prefix=prefix, limit=ALL_ROWS).tests}
    return {name for name in _fetch_candidate_ids(client, kind, prefix) if name.startswith(prefix)}


def expand_id_prefix(client: Client, kind: str, prefix: str) -> str:
    """Return the only ID that starts with `prefix`, or `prefix` itself if it is an exact ID or matches nothing.

    Exits with a usage error if several IDs match.
    """
    matches = sorted(_fetch_ids_with_prefix(client, kind, prefix)) if prefix else []
    if not matches or prefix in matches:
        return prefix
    if len(matches) == 1 and matches[0][len(prefix) - 1 :].isdigit():
        # After `sp-1` has been purged, a command for it must not act on `sp-10`.
        return prefix
    return _choose_only_match(prefix, matches)


def _choose_only_match(text: str, matches: Sequence[str], advice: str = "Give more of the ID") -> str:
    """Announce and return the ID that `text` stands for, or exit if there are several."""
    if len(matches) > 1:
        listed = format_names(matches, MAX_LISTED)
        raise fail(f"{text!r} matches {len(matches)} IDs: {listed}. {advice}.", EXIT_USAGE)
    print_notice(f"using {matches[0]}")
    return matches[0]


def expand_shortened_id(text: str, fetch_id_groups: Callable[[], Iterable[Iterable[str]]]) -> str:
    """Return the only ID that `HEAD...TAIL` stands for, from the first group with a match. Return other text as is."""
    head, ellipsis, tail = text.replace("...", ELLIPSIS).partition(ELLIPSIS)
    if not ellipsis or not head:
        return text
    for ids in fetch_id_groups():
        matches = sorted({name for name in ids if name.startswith(head) and name[len(head) :].endswith(tail)})
        if text in matches:
            return text
        if matches:
            return _choose_only_match(text, matches)
    return text


def _resolve_work_name(client: Client, text: str, kinds: Iterable[str]) -> str:
    """Return the ID of the only job or work item with a name such as `Training g4`. Return other text as it is."""
    for kind in kinds:
        names = fetch_work_names(client, islice(_fetch_candidate_ids(client, kind), MAX_NAMED_IDS))
        matches = [work_id for work_id, name in names.items() if text in (name.name, format_full_name(name))]
        if matches:
            return _choose_only_match(text, matches, advice="Specify the ID")
    return text


def expand_shortened_argument(client: Client, text: str, id_kind: str, name_kinds: str) -> str:
    """Expand a shortened ID or name. The kinds are the `ids` and `names` of the argument's declaration."""
    from ringrift_cluster.cli.core.resource_names import KINDS

    if " " in text:  # No ID contains a space.
        kinds = ("job", "item") if id_kind == "job" else ("item", "job")
        return _resolve_work_name(client, text, kinds) if "item" in name_kinds.split() else text

    def fetch_id_groups() -> Iterator[Iterable[str]]:
        words = text.replace("...", " ").replace(ELLIPSIS, " ")
        for kind in dict.fromkeys(f"{id_kind} {name_kinds}".split()):
            if kind in ("item", "job"):
                # Commands such as `logs` accept both.
                yield _fetch_candidate_ids(client, kind, words)
                yield _fetch_candidate_ids(client, "job" if kind == "item" else "item", words)
            elif kind == id_kind:
                yield _fetch_candidate_ids(client, kind, words)
            else:
                yield (name if isinstance(name, str) else name.value for name in KINDS[kind](client, ""))

    return expand_shortened_id(text, fetch_id_groups)


def run_with_id_prefix_fallback(
    function: Callable[..., Any], arguments: dict[str, Any], kinds: Mapping[str, str]
) -> None:
    """Run a command, and run it again with expanded IDs if the cluster does not know the IDs as typed.

    `kinds` maps argument names to resource kinds. In this order an exact ID always wins and costs no extra request.
    """
    try:
        function(**arguments)
    except NotFound:
        call: CliContext = arguments["call"]
        expanded = arguments | {
            name: expand_id_prefix(call.client, kind, arguments[name]) for name, kind in kinds.items()
        }
        if expanded == arguments:
            raise
        function(**expanded)

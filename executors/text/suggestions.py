"""Spelling suggestions for unknown names."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from itertools import islice

#: The maximum number of known IDs that are searched for suggestions.
MAX_SUGGESTED = 200


def find_similar_names(given: str, names: Iterable[str], most: int = 4, least: float = 0.6) -> list[str]:
    """Return the names most similar to `given`, ignoring case. `least` is the minimum similarity, from 0 to 1."""
    return list(_find_similar_names_cached(given[:64].lower(), tuple(names), most, least))


@lru_cache(maxsize=1024)
def _find_similar_names_cached(given: str, names: tuple[str, ...], max_results: int, cutoff: float) -> tuple[str, ...]:
    """Find close matches. Results are cached, because thousands of queued work items often share the same names."""
    if not names:
        return ()
    from difflib import get_close_matches  # Imported lazily to keep CLI startup fast.

    by_lowercase = {name.lower(): name for name in names}
    return tuple(by_lowercase[match] for match in get_close_matches(given, by_lowercase, n=max_results, cutoff=cutoff))


def similar_ids_hint(given: str, names: Iterable[str]) -> str:
    """Return an error message suffix that lists similar IDs from among the first `MAX_SUGGESTED` names."""
    matches = find_similar_names(given, islice(names, MAX_SUGGESTED), least=0.4)
    return f"; closest matches: {', '.join(matches)}" if matches else ""


def known_names_hint(given: str, names: Iterable[str], synonyms: Iterable[str] = ()) -> str:
    """Return an error message suffix that lists all known names, with the most likely intended names first."""
    known = dict.fromkeys(names)
    known_synonyms = [name for name in synonyms if name in known]
    ranked = dict.fromkeys([*known_synonyms, *find_similar_names(given, known, most=len(known) or 1), *known])
    return f"; known names: {', '.join(ranked)}" if ranked else ""

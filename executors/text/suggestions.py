"""What was probably meant by a name that nothing has."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from itertools import islice

#: names among which an unknown one is looked for
MAX_SUGGESTED = 200


def similar(given: str, names: Iterable[str], most: int = 4, least: float = 0.6) -> list[str]:
    """The names that are spelt most like a given one, whatever its case; `least` is how alike they must be."""
    return list(_similar(given[:64].lower(), tuple(names), most, least))


@lru_cache(maxsize=1024)
def _similar(given: str, names: tuple[str, ...], most: int, least: float) -> tuple[str, ...]:
    """Remembered, because items that are queued by the thousand have the same names."""
    if not names:
        return ()
    from difflib import get_close_matches  # only after a mistake; every command would import it

    known = {name.lower(): name for name in names}
    return tuple(known[one] for one in get_close_matches(given, known, n=most, cutoff=least))


def nearest(given: str, names: Iterable[str]) -> str:
    """The end of a sentence about an unknown id: similar ones among the first that are known."""
    near = similar(given, islice(names, MAX_SUGGESTED), least=0.4)
    return f"; the nearest are {', '.join(near)}" if near else ""


def known_names(given: str, names: Iterable[str], synonyms: Iterable[str] = ()) -> str:
    """The end of a sentence about an unknown word: all known ones, with what was probably meant first."""
    known = dict.fromkeys(names)
    meant = [name for name in synonyms if name in known]
    likely = dict.fromkeys([*meant, *similar(given, known, most=len(known) or 1), *known])
    return f"; known are {', '.join(likely)}" if likely else ""

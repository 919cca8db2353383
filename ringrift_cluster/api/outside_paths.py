"""Finds paths in a parameter's value that could name code or a secret outside the job's directory.

A program may run, print or overwrite any file that an argument names. Code and secrets can be in any directory of a
node, so only the extension can show that a file is data.
"""

from __future__ import annotations

import re

#: Formats of games, opening books, datasets and networks. Not .json, which may hold credentials, and not .pth, which
#: Python also uses for code that it runs at startup.
DATA_EXTENSIONS = (
    *("epd", "fen", "pgn", "sgf", "sgfs", "jsonl", "db", "csv", "tsv", "parquet", "npy", "npz", "h5", "hdf5"),
    *("bin", "binpack", "nnue", "onnx", "pb", "pt", "ckpt", "safetensors"),
)
#: Number of nested quotations, such as JSON within JSON, that are decoded. A value with more counts as a path.
MAX_QUOTATION_DEPTH = 3

#: Matches the path of a data file, unless a part of the path is hidden, as in `~/.config/gcloud/credentials.db`.
_DATA_FILE = re.compile(
    r"(?<![\w.~+/-])(?:(?!/\.\w)[\w.~+/-])*"
    rf"""\w\.(?:{"|".join(DATA_EXTENSIONS)})(?:\.(?:gz|bz2|xz|zst))?(?=$|[\s,;:"'])"""
)
#: Matches the start of a path that leaves the job's directory, also within a list or in JSON.
_OUTSIDE_PATH = re.compile(r"""(?:^|[\s=,;"'@])(?:/(?!\s)|~)|:/(?!/)|file:/|(?<![\w.])\.\.(?![\w.])""")
_ESCAPE = re.compile(r"\\(?:(?:x|u00|U000000)(?P<hex>[0-9A-Fa-f]{2})|(?P<octal>[0-7]{1,3})|(?P<other>.?))", re.DOTALL)


def contains_path_outside_job(value: str) -> bool:
    """Return whether a value names a path outside the job's directory, other than that of a data file.

    The program may or may not decode backslash escapes, as in JSON, so every form of the value is checked.
    """
    for _ in range(MAX_QUOTATION_DEPTH + 1):
        if _OUTSIDE_PATH.search(_DATA_FILE.sub("data", value)):
            return True
        if "\\" not in value:
            return False
        value = _ESCAPE.sub(_decode_escape_sequence, value)
    return True


def _decode_escape_sequence(match: re.Match[str]) -> str:
    if match["other"] is None:
        return chr(int(match["hex"], 16) if match["hex"] else int(match["octal"], 8))
    # These letters stand for whitespace, after which a path can begin.
    return " " if match["other"] in set("fnrtv") else match["other"]

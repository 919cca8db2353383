"""Names of curves, their priority, and the data split (training, validation or test) that a name refers to."""

from __future__ import annotations

import re
import zlib
from functools import lru_cache
from pathlib import PurePosixPath

#: The maximum length of a curve name.
MAX_NAME_CHARS = 100
#: The maximum number of curves of a training job. `rank_curve` decides which are kept.
MAX_CURVES = 64
#: A regular expression for the words that identify a data split.
SPLIT_WORDS = r"train(?:ing)?|val(?:id(?:ation|ating|ate)?)?|eval(?:uation|uating)?|test(?:ing)?"
TRAIN = "train"
_SPLITS = (TRAIN, "val", "eval", "test")
_SPLIT_WORD = re.compile(rf"(?<![a-z])(?:{SPLIT_WORDS})(?=loss|[^a-z]|$)", re.IGNORECASE)
#: Names that are not loss curves: settings, timings, match results, other words that contain "loss", and the mean over
#: the whole run that the Hugging Face Trainer logs at the end.
_NO_LOSS = re.compile(
    r"losses(?!/)|loss[_./-]?(?:weight|w$|scal|coef|fact|lambda|multiplier|fn|func|type|rat[ei]|thresh|clip|time|count)"
    r"|lossless|lossy|virtual[_ ]?loss|wins?/loss|^train/train_loss$",
    re.IGNORECASE,
)


@lru_cache(maxsize=16_384)
def normalize_curve_name(text: str) -> str:
    """Normalize a name for use as a curve name, such as `Train Loss` to `train_loss`."""
    name = re.sub(r"[\s()\[\]-]+", "_", text.strip(" ./-()[]").lower())
    name = "".join(filter(str.isprintable, name))
    if len(name) <= MAX_NAME_CHARS:
        return name
    # The checksum keeps long names distinct, and the end of a name usually says what is measured.
    return f"{name[:45]}~{zlib.crc32(name.encode()):08x}~{name[-45:]}"


@lru_cache(maxsize=4096)
def is_loss_name(name: str) -> bool:
    return "loss" in name.lower() and _NO_LOSS.search(name) is None


def rank_curve(name: str) -> tuple[bool, bool, int, str]:
    """Return a sort key that puts losses first. Names with a digit come last, because they are usually per layer."""
    return not is_loss_name(name), any(map(str.isdigit, name)), len(name), name


def detect_train_val_split(text: str) -> str:
    """Return the split that a name or label mentions (train, val, eval or test), or "" unless there is exactly one."""
    splits = {split for word in _SPLIT_WORD.findall(text) for split in _SPLITS if word.lower().startswith(split)}
    return splits.pop() if len(splits) == 1 else ""


@lru_cache(maxsize=256)
def detect_data_split_from_path(path: str) -> str:
    """Return the split that a metrics file's path identifies, as in metrics_val.json or logs/validation/."""
    file = PurePosixPath(path)
    # Other directory names, and the names of event files, often contain the name of a host or an experiment.
    labels = [part for part in file.parent.parts if _SPLIT_WORD.fullmatch(part) or "loss" in part.lower()]
    if "tfevents" not in file.name:
        labels.append(file.stem)
    return next(filter(None, map(detect_train_val_split, reversed(labels))), "")


def add_data_split_prefix(name: str, split: str) -> str:
    """Prefix a curve name with a split, unless the name has its own. Training losses need no prefix."""
    is_needed = split not in ("", TRAIN) and not detect_train_val_split(name)
    return normalize_curve_name(f"{split}_{name}") if is_needed else name


@lru_cache(maxsize=4096)
def build_canonical_curve_key(name: str) -> str:
    """Return a key that is equal for all spellings of a curve. A name without a split belongs to the training split."""
    return f"{detect_train_val_split(name) or TRAIN}:{re.sub(r'[_./]+', '_', _SPLIT_WORD.sub('', name)).strip('_')}"

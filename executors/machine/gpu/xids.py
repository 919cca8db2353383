"""Critical events of NVIDIA GPUs (XIDs), and what becomes of a GPU that had one."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class DrainSpan(Enum):
    """For how long a GPU gets no jobs."""

    NONE = auto()
    #: `timing.gpu_suspect_ms`; what the driver still asks for then is a fault, which each scan shows
    FOR_A_WHILE = auto()
    UNTIL_LIFTED = auto()


class Advice(NamedTuple):
    text: str
    drain: DrainSpan


#: What NVIDIA's XID catalog says to do at once (its column "Resolution Bucket (Immediate Action)"), what becomes of the
#: GPU then, and the XIDs: https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html
CATALOG = (
    ("ignore it", DrainSpan.NONE, "14 37 38 43 44 63 66 67 92 93 106 107 121 137 141 152 153 157 160-163"),
    # A program caused them, or they ended one: bad commands and addresses, contained memory errors, copy engines.
    (
        "restart the program",
        DrainSpan.NONE,
        "8 11 13 25 31 32 39-41 60 68-72 75-77 80 82-86 88 89 94 96-105 126-135 139",
    ),
    # They come with others. 154 tells that the recovery action has changed, which each scan reads.
    ("follow the other XIDs", DrainSpan.NONE, "45 154 159 171 172"),
    # The catalog says to reset the GPU, and that links which are switched off on purpose raise it too.
    ("see its recovery action", DrainSpan.NONE, "155"),
    ("reset the GPU", DrainSpan.FOR_A_WHILE, "46 48 62 64 74 95 109 110 119 120 136 140 143-150 156 158"),
    ("restart the machine", DrainSpan.FOR_A_WHILE, "79 151"),
    ("check its power cables", DrainSpan.UNTIL_LIFTED, "54"),
    ("update its driver", DrainSpan.UNTIL_LIFTED, "78"),
    ("contact support", DrainSpan.UNTIL_LIFTED, "142"),
)
#: for numbers that the catalog does not have or calls unused: other generations of GPUs and drivers have them
UNKNOWN = Advice("look it up in NVIDIA's XID catalog", DrainSpan.FOR_A_WHILE)


def _numbers(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


_BY_XID = {xid: Advice(text, drain) for text, drain, xids in CATALOG for part in xids.split() for xid in _numbers(part)}


def advice(xid: int) -> Advice:
    return _BY_XID.get(xid, UNKNOWN)

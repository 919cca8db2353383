"""Critical NVIDIA GPU errors (XIDs), and how long each one takes a GPU out of service."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class DrainDuration(Enum):
    """How long a GPU is drained, meaning that it gets no new jobs."""

    NONE = auto()
    #: Drained for `timing.gpu_suspect_ms`. If the driver still requires recovery after that, scans report a fault.
    FOR_A_WHILE = auto()
    UNTIL_LIFTED = auto()


class GpuXidErrorAdvice(NamedTuple):
    text: str
    drain: DrainDuration


#: Each entry has the recommended action, the drain duration and the XIDs. The actions follow the column "Resolution
#: Bucket (Immediate Action)" of https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html
CATALOG = (
    ("ignore the error", DrainDuration.NONE, "14 37 38 43 44 63 66 67 92 93 106 107 121 137 141 152 153 157 160-163"),
    # These XIDs are caused by a program or terminate it: invalid commands or addresses, contained memory errors and
    # copy engine errors.
    (
        "restart the program",
        DrainDuration.NONE,
        "8 11 13 25 31 32 39-41 60 68-72 75-77 80 82-86 88 89 94 96-105 126-135 139",
    ),
    # These XIDs accompany other XIDs. XID 154 signals a change of the recovery action, which every scan reads.
    ("act on the accompanying XIDs", DrainDuration.NONE, "45 154 159 171 172"),
    # The catalog recommends a GPU reset, but notes that deliberately disabled links also raise this XID.
    ("check the GPU's recovery action", DrainDuration.NONE, "155"),
    ("reset the GPU", DrainDuration.FOR_A_WHILE, "46 48 62 64 74 95 109 110 119 120 136 140 143-150 156 158"),
    ("restart the machine", DrainDuration.FOR_A_WHILE, "79 151"),
    ("check the GPU's power cables", DrainDuration.UNTIL_LIFTED, "54"),
    ("update the driver", DrainDuration.UNTIL_LIFTED, "78"),
    ("contact support", DrainDuration.UNTIL_LIFTED, "142"),
)
#: The advice for XIDs that the catalog omits or lists as unused, which other GPU and driver generations can raise.
UNKNOWN = GpuXidErrorAdvice("look up the error in NVIDIA's XID catalog", DrainDuration.FOR_A_WHILE)


def _parse_xid_range(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


_BY_XID = {
    xid: GpuXidErrorAdvice(text, drain)
    for text, drain, xids in CATALOG
    for part in xids.split()
    for xid in _parse_xid_range(part)
}


def get_advice_for_xid_error(xid: int) -> GpuXidErrorAdvice:
    return _BY_XID.get(xid, UNKNOWN)

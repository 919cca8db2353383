"""Tunes the node's Python process: thread switching, msgspec types, garbage collection, malloc and socket reads."""

from __future__ import annotations

import gc
import platform
import sys
from asyncio import sslproto
from collections.abc import Iterator

import httpcore
import msgspec

#: How long a thread may hold the GIL while another thread waits. The consensus thread releases the GIL at each system
#: call, so with Python's default of 5 ms, one iteration on a busy voter took about 12 times that interval.
SWITCH_INTERVAL_S = 0.0005
#: Number of allocations that triggers a young-generation collection. Reference cycles are rare in the node, and with
#: a threshold of 700, garbage collection took 5 % of the time spent on each command.
GC_YOUNG_THRESHOLD = 10_000
#: Bytes that a download reads per event loop iteration. Four times httpcore's default saves a third of the CPU time.
READ_BYTES = 256 * 1024
#: Size of asyncio's buffer for each TLS connection, including idle ones. The default of 256 KiB would total 2 GiB at
#: the HTTP connection limit. A TLS record is at most 16 KiB.
TLS_BUFFER_BYTES = 32 * 1024
#: The parameter of glibc's `mallopt` that limits the number of arenas.
_M_ARENA_MAX = -8


def tune_interpreter() -> None:
    """Apply the tuning. Call this once, after all modules have been imported."""
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    initialize_msgspec_types()
    gc.set_threshold(GC_YOUNG_THRESHOLD, *gc.get_threshold()[1:])
    httpcore.AsyncHTTP11Connection.READ_NUM_BYTES = READ_BYTES
    sslproto.SSLProtocol.max_size = TLS_BUFFER_BYTES
    exclude_objects_from_gc()


def use_single_malloc_arena() -> None:
    """Make all threads allocate from one pool. Call this before any thread starts.

    obstore assembles the parts of an upload on one thread per core. glibc keeps freed memory in a separate arena for
    each thread, which would triple the memory that an upload takes.
    """
    if sys.platform == "linux" and platform.libc_ver()[0] == "glibc":
        import ctypes

        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def initialize_msgspec_types() -> list[type[msgspec.Struct]]:
    """Initialize msgspec's type information for every Struct before any thread starts, and return those types.

    msgspec initializes a type on first use. Version 0.22 crashes with a null pointer if a second thread decodes the
    same type during that initialization.
    """
    prepared = []
    for struct_type in _walk_subclasses(msgspec.Struct):
        try:
            msgspec.json.Decoder(struct_type)
        except TypeError:  # A generic base class, or a type that is never decoded.
            continue
        prepared.append(struct_type)
    return prepared


def _walk_subclasses(base: type[msgspec.Struct]) -> Iterator[type[msgspec.Struct]]:
    for subclass in base.__subclasses__():
        yield subclass
        yield from _walk_subclasses(subclass)


def exclude_objects_from_gc() -> None:
    """Exclude all existing objects, such as modules and the loaded cluster state, from garbage collection."""
    gc.collect()
    gc.freeze()

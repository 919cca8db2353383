"""Finds the changes that a line has made to its job's copy of a project.

Scanning a large project takes far longer than a short line, so inotify names the paths to check. It misses only a write
through a hard link outside the project. `line_runner` imports this module, so it uses only the standard library.
"""

# ruff: noqa: PTH120 - pathlib would double the start-up time of the line runner.

from __future__ import annotations

import os
import stat
import struct

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import directory_scans
else:
    import directory_scans

#: IN_MODIFY, IN_ATTRIB, IN_CLOSE_WRITE, IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE, IN_DELETE and IN_MOVE_SELF.
_EVENT_MASK = 0x2 | 0x4 | 0x8 | 0x40 | 0x80 | 0x100 | 0x200 | 0x800
#: The watch, the mask, a cookie and the length of the name that follows.
_EVENT_HEADER = struct.Struct("iIII")


class TreeChanges:
    """Compares a directory tree with its state at the time of construction."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._states = directory_scans.list_states(root)
        #: The path of each watched directory with a final slash, by watch. Empty if the whole tree must be scanned.
        self._prefixes: dict[int, str] = {}
        self._inotify = -1
        if self._states:
            try:
                self._watch_directories()
            except (ImportError, AttributeError, OSError):
                # Python lacks ctypes, macOS lacks inotify, or the user has reached a limit of inotify.
                self._stop_watching()

    def find_new_paths(self) -> set[str] | None:
        """Return the new entries of the original directories, or None if an original entry has changed."""
        if not self._states:
            return set()
        paths = self._read_event_paths()
        if paths is None:
            states = directory_scans.list_states(self._root)
            paths = states.keys() | self._states.keys()
        else:
            states = {path: state for path in paths if (state := self._read_state(path))}
        if any(states.get(path) != self._states[path] for path in paths & self._states.keys()):
            return None
        new_paths = states.keys() - self._states.keys()
        return {path for path in new_paths if os.path.dirname(path) not in new_paths}

    def _read_state(self, path: str) -> tuple[int, ...]:
        try:
            return directory_scans.get_state(os.lstat(f"{self._root}/{path}"))
        except OSError:
            return ()

    def _watch_directories(self) -> None:
        import ctypes  # A job without a project need not load this module.

        libc = ctypes.CDLL(None)
        self._inotify = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        directories = (f"{path}/" for path, state in self._states.items() if stat.S_ISDIR(state[0]))
        for prefix in ("", *directories):
            directory = f"{self._root}/{prefix}"
            if prefix and directory_scans.has_any_entry(directory, directory_scans.ENVIRONMENT_MARKS):
                continue
            watch = libc.inotify_add_watch(self._inotify, os.fsencode(directory), _EVENT_MASK)
            if watch < 0:
                raise OSError(f"cannot watch {directory}")
            self._prefixes[watch] = prefix

    def _stop_watching(self) -> None:
        self._prefixes.clear()
        if self._inotify >= 0:
            os.close(self._inotify)

    def _read_event_paths(self) -> set[str] | None:
        """Return the paths that may have changed since the last call, or None if any path may have."""
        paths: set[str] = set()
        while self._prefixes:
            try:
                events, offset = os.read(self._inotify, 1 << 16), 0
            except BlockingIOError:
                return paths
            while offset < len(events):
                watch, _, _, name_bytes = _EVENT_HEADER.unpack_from(events, offset)
                offset += _EVENT_HEADER.size + name_bytes
                if not name_bytes:  # The queue has overflowed, or a directory may have been replaced.
                    self._stop_watching()
                    break
                paths.add(self._prefixes[watch] + os.fsdecode(events[offset - name_bytes : offset].rstrip(b"\0")))
        return None

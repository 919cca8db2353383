"""Makes Python on Linux look like Python on macOS to the product. Put this directory on PYTHONPATH.

The Linux-only calls are removed, /proc and /sys cannot be read, and F_FULLFSYNC exists. If MACOS_SYNC_LOG names a file,
each sync appends its kind to that file.
"""

import ctypes
import errno
import fcntl
import os
import platform
import resource
import select
import signal
import socket
import sys
import sysconfig
import time
from contextlib import suppress

LINUX_ONLY = {
    os: """O_DIRECT O_NOATIME O_PATH O_TMPFILE copy_file_range eventfd fdatasync getrandom getxattr listxattr
        memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate sched_getaffinity sched_setaffinity
        sched_setscheduler setxattr splice waitid""",
    resource: "prlimit",
    select: "POLLRDHUP",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGPWR SIGRTMIN",
    socket: "AF_NETLINK SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED TCP_CORK TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
ROOT = os.path.abspath(f"{__file__}/../../../..")  # noqa: PTH100
PRODUCT = tuple(f"{ROOT}/{package}/" for package in ("executors", "ringrift_cluster", "statemachine"))
STANDARD_LIBRARY = sysconfig.get_path("stdlib")
F_FULLFSYNC = 51
linux_fcntl, linux_fsync = fcntl.fcntl, os.fsync


def is_called_by_product() -> bool:
    """Return whether the caller is product code. Tests and libraries such as psutil have their own macOS code."""
    frame = sys._getframe(2)
    while frame is not None:
        file = frame.f_code.co_filename
        if "site-packages" in file or not file.startswith((STANDARD_LIBRARY, "<")):
            return file.startswith(PRODUCT)
        frame = frame.f_back
    return False


def hide_kernel_files(event: str, arguments: tuple[object, ...]) -> None:
    is_access = event in ("open", "os.listdir", "os.scandir")
    if is_access and f"{arguments[0]}/".startswith(("/proc/", "/sys/")) and is_called_by_product():
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def sync(kind: str, descriptor: int) -> None:
    if log := os.environ.get("MACOS_SYNC_LOG"):
        with open(log, "a") as file:  # noqa: PTH123
            file.write(f"{kind}\n")
    linux_fsync(descriptor)


def macos_fcntl(descriptor: int, command: int, *arguments: object) -> object:
    return sync("F_FULLFSYNC", descriptor) if command == F_FULLFSYNC else linux_fcntl(descriptor, command, *arguments)


for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
    if hasattr(module, "__all__"):
        module.__all__ = [name for name in module.__all__ if hasattr(module, name)]
os.process_cpu_count = os.cpu_count  # The Linux version calls `sched_getaffinity`.
fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, macos_fcntl
os.fsync = lambda descriptor: sync("fsync", descriptor)
platform.system = lambda: "Darwin"
ctypes.CDLL.sysctlbyname = lambda *_: -1
sys.addaudithook(hide_kernel_files)

# Python loads only the first sitecustomize module on its path, so this module hides that of the test isolation.
with suppress(ImportError):
    from port_guard import install_port_guard

    install_port_guard()

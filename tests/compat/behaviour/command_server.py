"""Forks the command line of a source tree for each request, because imports dominate the time of a command.

    command_server.py serve SOCKET            import the package on PYTHONPATH, and serve until standard input closes
    command_server.py run SOCKET ARGUMENTS    run a command with this process's streams, directory and environment

Unlike `tests.support.preloaded`, this program works with any release, and a shell can call it.
"""

import importlib
import json
import os
import select
import signal
import socket
import sys

PRELOADED_PACKAGES = ("cli", "client", "extensions", "projects")
MAX_REQUEST_BYTES = 1 << 20


def import_commands() -> None:
    import pkgutil

    # httpx imports its transport only when a client is created.
    importlib.import_module("httpcore")
    for name in PRELOADED_PACKAGES:
        try:
            package = importlib.import_module(f"ringrift_cluster.{name}")
        except ModuleNotFoundError:
            # Not every release has every package.
            continue
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)


def serve_commands(address: str) -> None:
    import gc

    import_commands()
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(address)
    listener.listen()
    os.write(1, b"ready\n")
    while 0 not in select.select([0, listener], [], [])[0]:
        connection, _ = listener.accept()
        if os.fork() == 0:
            listener.close()
            handle_request(connection)
        connection.close()


def handle_request(connection: socket.socket) -> None:
    """Run a command in a child process, and send its exit code. Does not return."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if child := os.fork():
        _, status = os.waitpid(child, 0)
        connection.send(str(os.waitstatus_to_exitcode(status)).encode())
        os._exit(0)
    request, streams, _, _ = socket.recv_fds(connection, MAX_REQUEST_BYTES, 3)
    connection.close()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # The inherited object remembers whether the server's stream was seekable.
    sys.stderr = os.fdopen(2, "w", buffering=1, closefd=False)
    arguments, directory, environment = json.loads(request)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[:] = ["ringrift-node", *arguments]
    exit_code = 0
    try:
        importlib.import_module("ringrift_cluster.__main__")
    except SystemExit as error:
        if not isinstance(error.code, int):
            raise
        exit_code = error.code
    # An ordinary exit would spend more time on freeing the preloaded modules than most commands take.
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(exit_code)


def request_command(address: str, arguments: list[str]) -> int:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(address)
        request = json.dumps([arguments, os.path.realpath("."), dict(os.environ)])
        socket.send_fds(connection, [request.encode()], [0, 1, 2])
        return int(connection.recv(16))


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve_commands(sys.argv[2])
    else:
        sys.exit(request_command(sys.argv[2], sys.argv[3:]))

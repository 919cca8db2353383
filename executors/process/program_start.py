"""Starts a job's program with the environment and the limits from order.json.

The shim imports this module, so its rules apply here too.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH123

from __future__ import annotations

import errno
import json
import os
import signal
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import job_output, linked_inputs, oom_kills, short_tmpdir, stop_signals
else:
    import job_output
    import linked_inputs
    import oom_kills
    import short_tmpdir
    import stop_signals

#: Environment variable that passes the job's secrets to the shim as JSON, so that they are never written to disk.
SECRETS = "RINGRIFT_PROGRAM_ENV"
#: The directory of the plugin that keeps PyTorch's rendezvous server from listening on all interfaces.
TORCH_PLUGIN_DIR = os.path.join(os.path.dirname(os.path.abspath(__file__)), "torch_plugin")  # noqa: PTH100, PTH118, PTH120


def exec_program(order: dict[str, Any], argv: list[str]) -> None:
    """Replace this process with `argv`, using the environment and limits from order.json.

    Raises OSError, ValueError and TypeError if the command cannot be started.
    """
    import resource  # Imported lazily, because the shim itself does not need it.

    if order["nice"]:
        os.nice(order["nice"])
    if order.get("cpus") and hasattr(os, "sched_setaffinity"):
        os.sched_setaffinity(0, order["cpus"])
    if order.get("open_files") is not None:
        try:
            _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (order["open_files"], hard))
        except (OSError, ValueError):
            pass  # The hard limit has been lowered, so the job keeps the inherited limit.
    oom_kills.raise_oom_score()
    if job_dir := order["env"].get("RINGRIFT_JOB_DIR"):
        linked_inputs.protect_linked_inputs(job_dir)
    os.chdir(order["cwd"])
    require_shebang_interpreter(argv[0], order["env"])
    env = {**order["env"], **json.loads(os.environ.get(SECRETS, "{}"))}
    if "grace_s" in order:
        env = stop_signals.add_torchrun_variables(env, order["grace_s"], order.get("stop_target", "group"))
    # The installers in a project's build would take the plugin for an installed package.
    if "RINGRIFT_JOB_ID" in env and not order.get("keeps_python_path"):
        env = add_torch_plugin(env)
    os.execvpe(argv[0], argv, env)  # noqa: S606


def add_torch_plugin(env: dict[str, str]) -> dict[str, str]:
    """Return the environment with the PyTorch plugin at the end of PYTHONPATH."""
    return {**env, "PYTHONPATH": os.pathsep.join(filter(None, (env.get("PYTHONPATH"), TORCH_PLUGIN_DIR)))}


def shorten_tmpdir(order: dict[str, Any], job_dir: str) -> short_tmpdir.ShortTmpdir:
    """If the order asks for it, replace TMPDIR in its environment with a short path to the same directory."""
    tmpdir = short_tmpdir.ShortTmpdir(job_dir)
    if order.get("short_tmpdir") and not tmpdir.create_link_if_needed():
        link_dirs = ", ".join(short_tmpdir.list_link_dirs())
        print(f"shim: TMPDIR may be too long for sockets; cannot link to it from {link_dirs}", file=sys.stderr)  # noqa: T201
    if tmpdir.path:
        order["env"]["TMPDIR"] = tmpdir.path
    return tmpdir


def require_shebang_interpreter(program: str, env: dict[str, str]) -> None:
    """Raise FileNotFoundError if a script's shebang line does not specify an existing interpreter.

    The kernel's error for this case is "No such file or directory", which wrongly suggests that the script is missing.
    """
    folders = [""] if "/" in program else [f"{folder}/" for folder in os.get_exec_path(env)]
    path = next((folder + program for folder in folders if os.access(folder + program, os.X_OK)), "")
    try:
        with open(path, "rb") as file:
            line = file.readline(256)
    except OSError:
        return  # exec will report the error.
    fault = ""
    if line.startswith(b"\xef\xbb\xbf#!"):
        fault = "has a byte order mark before #!; save the file without it"
    elif line.startswith(b"#!") and line.endswith(b"\r\n"):
        fault = "ends in a carriage return; save the file with Unix line endings"
    elif line.startswith(b"#!") and (names := line[2:].split()) and not os.access(names[0], os.F_OK):
        fault = f"specifies the interpreter {os.fsdecode(names[0])}, which does not exist"
    if fault:
        raise FileNotFoundError(errno.ENOENT, f"the first line of {path} {fault}")


def start_job_process(order: dict[str, Any], output: job_output.JobOutput) -> int:
    """Start the job's process as the leader of a new process group, and return its PID.

    Raises OSError, with the executable's name, if the process could not be started.
    """
    streams = [
        os.open(order.get("stdin") or os.devnull, os.O_RDONLY),
        os.open(order["stdout"], os.O_WRONLY) if order.get("stdout") else os.dup(output.write_ends["stdout"]),
        os.dup(output.write_ends["stderr"]),
    ]
    reader, writer = os.pipe()  # A successful exec closes this pipe. A failed exec writes its error to it.
    pid = os.fork()
    if pid == 0:
        try:
            os.setpgid(0, 0)
            for target, stream in enumerate(streams):
                os.dup2(stream, target)
            for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGHUP, signal.SIGINT):
                signal.signal(number, signal.SIG_DFL)
            exec_program(order, order["argv"])
        except (OSError, ValueError, TypeError) as error:
            os.write(writer, str(error).encode()[:2048])
        finally:
            os._exit(127)
    os.close(writer)
    try:
        os.setpgid(pid, pid)  # Both parent and child call this, so that the group exists before it is signaled.
    except OSError:
        pass
    for stream in streams:
        os.close(stream)
    error_text = os.read(reader, 4096).decode("utf-8", "replace")  # The text may be cut in the middle of a character.
    os.close(reader)
    if error_text:
        os.waitpid(pid, 0)
        raise OSError(f"{order['argv'][0]} could not be started in {order['cwd']}: {error_text}")
    return pid

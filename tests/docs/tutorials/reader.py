"""A reader who types the commands of a page on a machine of their own."""

from __future__ import annotations

import importlib.metadata
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.docs.tutorials.pages import INTERRUPT, Step, find_missing_lines, map_shown_ids, read_steps
from tests.external.containers.terminal import ROOT, TIMEOUT_S, Terminal
from tests.support.waiting import wait_until

#: The home directory in the output that the pages show.
SHOWN_HOME = "/home/me"
#: Commands that change nothing. The reader repeats them until they print what the page shows.
QUERY = re.compile(r"ringrift-node (status|elo|events|nodes$|[a-z ]+ (list|show)\b)")
#: A node or a training run in the foreground, for which the reader opens another terminal.
FOREGROUND_NODE = re.compile(r"ringrift-node (serve|train) [^&]*")
#: The commands that need a package index.
INSTALL_EXTRA = "python -m ringrift_cluster.fleet.libraries extra"
INSTALLATIONS = ("pip install", INSTALL_EXTRA)
#: Process 1 of the namespaces. Hiding /run keeps `fleet` from installing units in the systemd of the real machine.
INIT_SCRIPT = "mount -t tmpfs tmpfs /run && ip link set lo up && hostname laptop && echo ready && read"


def _read_exit_code(terminal: Path) -> str:
    """Return the exit code of a terminal's command, or an empty string while the command runs."""
    path = terminal / "exit-code"
    return path.read_text().strip() if path.exists() else ""


class Reader(Terminal):
    """A shell in a fresh clone, with an empty home directory.

    Only installations have a network. All other commands run in private network and PID namespaces, so they can use the
    documented ports and cannot reach a node that they did not start. `close` ends all their processes.
    """

    def __init__(self, home: Path) -> None:
        directories = [entry for entry in os.get_exec_path() if not Path(entry).is_relative_to(sys.prefix)]
        search_path = os.pathsep.join([f"{sys.base_prefix}/bin", *directories, "/usr/sbin"])
        super().__init__(home, {"PATH": search_path, "USER": "me", "LANG": "C.UTF-8"})
        clone = home / "ringrift-cluster"
        shutil.copytree(ROOT, clone, symlinks=True, ignore=shutil.ignore_patterns(".*", "__pycache__", "site"))
        (home / ".gitconfig").write_text("[user]\nname = me\nemail = me@example.org\n")
        self.variables["PWD"] = str(clone)
        self._real_ids: dict[str, str] = {}
        self._foreground_terminals: list[Path] = []
        self._unshare = subprocess.Popen(
            ["unshare", "--net", "--uts", "--pid", "--mount-proc", "--kill-child", "bash", "-c", INIT_SCRIPT],
            env=self.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._unshare.stdout
        assert self._unshare.stdout.readline() == b"ready\n", "could not create the namespaces, which needs root"

    def build_launcher(self) -> list[str]:
        namespaces = Path(f"/proc/{self._unshare.pid}/ns")
        files = {"net": "net", "uts": "uts", "mount": "mnt", "pid": "pid_for_children"}
        options = [f"--{option}={namespaces / name}" for option, name in files.items()]
        return ["nsenter", *options, "env", f"--chdir={self.variables['PWD']}"]

    def follow(self, page: str) -> None:
        """Run all commands of a page, and check their exit codes and their output."""
        steps = read_steps(page)
        assert steps
        for step in steps:
            self._perform(step)

    def close(self) -> None:
        # Process 1 exits when its input ends, and the kernel then kills the other processes of the namespace.
        self._unshare.communicate()

    def _perform(self, step: Step) -> None:
        command = re.sub(r"\S+", lambda word: self._real_ids.get(word[0], word[0]), step.command)
        print(f"$ {command}", flush=True)
        if command.startswith(INSTALLATIONS):
            self._install_from_index(command)
        elif FOREGROUND_NODE.fullmatch(command):
            self._start_foreground_node(command, step)
        elif command == INTERRUPT:
            self._interrupt_foreground_node(step)
        else:
            self._run_and_compare(command, step)

    def _run_and_compare(self, command: str, step: Step) -> None:
        outputs = []

        def prints_shown_output() -> bool:
            typed_text = shlex.quote("\n".join(step.typed_lines))
            result = self.try_run(f"exec 2>&1 <<< {typed_text}\n{command}")
            outputs.append(result.stdout.replace(str(self.home), SHOWN_HOME))
            return result.returncode == step.exit_code and not find_missing_lines(step.shown_lines, outputs[-1])

        try:
            if QUERY.match(command):
                wait_until(prints_shown_output, f"the shown output of `{command}`", TIMEOUT_S, interval_s=3)
            else:
                assert prints_shown_output(), f"`{command}` failed or printed something else"
        finally:
            for output in outputs[-1:]:
                print(output, end="", flush=True)
                for line in find_missing_lines(step.shown_lines, output):
                    print(f"MISSING: {line}")
        self._real_ids |= map_shown_ids(step.shown_lines, outputs[-1])

    def _start_foreground_node(self, command: str, step: Step) -> None:
        """Start a node as if in another terminal, and wait until it has started and printed the shown lines."""
        terminal = Path(tempfile.mkdtemp(prefix="terminal-", dir=self.home))
        self._foreground_terminals.append(terminal)
        (terminal / "output").touch()
        # Without `env`, a background command of a script ignores SIGINT.
        self.try_run(f"""
            (
                set +e
                env --default-signal=INT {command} &
                echo $! > {terminal}/pid
                wait $!
                echo $? > {terminal}/exit-code
            ) > {terminal}/output 2>&1 &
        """)

        def has_started_or_exited() -> bool:
            started = re.search("event=node_started|Press Ctrl-C", (terminal / "output").read_text())
            return bool(started or _read_exit_code(terminal))

        wait_until(has_started_or_exited, f"the start of `{command}`", TIMEOUT_S)
        self._compare_terminal_output(terminal, step)
        assert not _read_exit_code(terminal), f"`{command}` has exited"

    def _interrupt_foreground_node(self, step: Step) -> None:
        """Press Ctrl-C in the terminal that was opened last."""
        terminal = self._foreground_terminals.pop()
        self.run(f"kill -INT $(cat {terminal}/pid)")
        exit_code = wait_until(lambda: _read_exit_code(terminal), "the end of the command", TIMEOUT_S)
        self._compare_terminal_output(terminal, step)
        assert int(exit_code) == step.exit_code

    def _compare_terminal_output(self, terminal: Path, step: Step) -> None:
        output = (terminal / "output").read_text().replace(str(self.home), SHOWN_HOME)
        print(output, end="", flush=True)
        assert find_missing_lines(step.shown_lines, output) == []
        self._real_ids |= map_shown_ids(step.shown_lines, output)

    def _install_from_index(self, command: str) -> None:
        """Run pip with the network and the package index of the user who runs the tests."""
        assert "VIRTUAL_ENV" in self.variables, "the page must activate a virtual environment before it installs"
        if command.startswith(INSTALL_EXTRA):
            # The PyTorch index is not reachable everywhere, so the command finds the CPU build already installed.
            self._copy_torch()
        variables = {**os.environ, "PATH": self.variables["PATH"], "CUDA_VISIBLE_DEVICES": "-1"}
        subprocess.run(shlex.split(command, comments=True), cwd=self.variables["PWD"], env=variables, check=True)

    def _copy_torch(self) -> None:
        (site_packages,) = Path(self.variables["VIRTUAL_ENV"]).glob("lib/python3*/site-packages")
        torch = importlib.metadata.distribution("torch")
        for name in {file.parts[0] for file in torch.files or ()} - {".."}:
            shutil.copytree(str(torch.locate_file(name)), site_packages / name)

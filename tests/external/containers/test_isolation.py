"""The kubelet starts only if it cannot change the host's sysctls. No test here starts a kubelet."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.external.containers.isolation import KUBELET_SYSCTLS, NotIsolatedError, require_masked_sysctls
from tests.external.containers.terminal import Terminal

#: Calls `start_kubelet` with a terminal that only prints the names of the programs that it should start.
START_KUBELET = """
import pathlib, types
from tests.external.containers.kubernetes_node import start_kubelet
start_kubelet(types.SimpleNamespace(home=pathlib.Path.home(), start=lambda name, script: print(name)))
"""


def test_the_wanted_values_alone_do_not_count_as_masks(tmp_path: Path) -> None:
    for name, value in KUBELET_SYSCTLS.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(value)
    with pytest.raises(NotIsolatedError) as raised:
        require_masked_sysctls(tmp_path)
    assert all(str(tmp_path / name) in str(raised.value) for name in KUBELET_SYSCTLS)


@pytest.mark.long("test-kubernetes")
@pytest.mark.parametrize(
    "damage",
    [
        "",
        *(f"umount /proc/sys/{name}" for name in KUBELET_SYSCTLS),
        *(f"mount -o remount,bind,rw /proc/sys/{name}" for name in ("vm", "kernel")),
        "echo 0 > wrong; mount --bind wrong /proc/sys/kernel/panic",
    ],
)
def test_the_kubelet_starts_only_with_every_protection(terminal: Terminal, damage: str) -> None:
    """The damage is confined to a mount namespace in which only the check runs."""
    script = f"{damage}\npython -c {shlex.quote(START_KUBELET)}"
    result = terminal.try_run(f"unshare --mount sh -ec {shlex.quote(script)}")
    assert result.stdout.split() == ([] if damage else ["kubelet"]), result.stderr
    assert (NotIsolatedError.__name__ in result.stderr) == bool(damage)

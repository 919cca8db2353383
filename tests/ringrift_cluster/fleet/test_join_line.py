"""The join line and its installer, without a cluster."""

from __future__ import annotations

import runpy
import shlex
import shutil
from pathlib import Path

import pytest

from ringrift_cluster.fleet import join_installer
from ringrift_cluster.fleet.join_line import format_join_shell_command


def test_the_line_passes_the_value_only_in_the_environment() -> None:
    line = format_join_shell_command({"RINGRIFT_JOIN": "rr1_secret", "RINGRIFT_LABELS": "it's;$(x)"}, ["--extra", "s3"])
    value, labels, *command = shlex.split(line)
    assert "\n" not in line
    assert (value, labels) == ("RINGRIFT_JOIN=rr1_secret", "RINGRIFT_LABELS=it's;$(x)")
    assert (command[0], command[-2:]) == ("sh", ["--extra", "s3"])
    assert "rr1_secret" not in " ".join(command)


def test_the_installer_module_deletes_itself_only_as_a_download(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = Path(shutil.copy(join_installer.__file__, tmp_path))
    monkeypatch.setattr("sys.argv", [str(source)])
    runpy.run_path(str(source), run_name="__main__")
    assert source.exists()

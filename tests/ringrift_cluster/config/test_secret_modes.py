"""The owners and modes with which a secret file counts as private."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from ringrift_cluster.config.members import find_files_readable_by_others

NODE, OTHER, ROOT = 10001, 10002, 0


@pytest.mark.parametrize(
    ("process_id", "owner", "group", "mode", "is_private"),
    [
        pytest.param(NODE, ROOT, NODE, 0o440, True, id="Kubernetes Secret with fsGroup"),
        (NODE, NODE, NODE, 0o600, True),
        (NODE, NODE, NODE, 0o640, False),
        (NODE, OTHER, NODE, 0o440, False),
        (NODE, ROOT, OTHER, 0o440, False),
        (NODE, ROOT, NODE, 0o444, False),
        (NODE, ROOT, NODE, 0o460, False),
        (ROOT, ROOT, ROOT, 0o640, False),
    ],
)
def test_only_root_may_let_the_group_of_the_node_read_a_secret(
    process_id: int, owner: int, group: int, mode: int, is_private: bool, tmp_path: Path
) -> None:
    secret = tmp_path / "token"
    secret.touch()
    status = os.stat_result((stat.S_IFREG | mode, 0, 0, 1, owner, group, 0, 0, 0, 0))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "stat", lambda *_, **__: status)
        patch.setattr(os, "geteuid", lambda: process_id)
        patch.setattr(os, "getegid", lambda: process_id)
        exposed = find_files_readable_by_others(secret)
    assert exposed == ([] if is_private else [secret])

"""A program written against 0.3.0: works on an item, transfers files and changes the inventory."""

import sys
import tempfile
from pathlib import Path

from ringrift_cluster.client import BranchFilter, Client, NewWork
from ringrift_cluster.protocol.artifacts import ArtifactView
from statemachine.project_versions import ProjectVersion
from statemachine.schema.work import WorkStatus
from statemachine.settings import Machine

with Client(sys.argv[1]) as cluster, tempfile.TemporaryDirectory() as directory:
    cluster.work_add(NewWork(work_id="convert-1", work_type="convert"))
    claim = cluster.work_claim("worker-3", work_types=["convert"]).work
    cluster.work_start(claim.job, claim.fence)
    cluster.work_complete(claim.job, claim.fence, counts={"games": 2})
    assert cluster.work("convert-1").work.status is WorkStatus.COMPLETED

    original, copy = Path(directory, "book.txt"), Path(directory, "copy.txt")
    original.write_text("e4 e5\n")
    digest = cluster.upload(original)
    assert isinstance(cluster.artifact(digest), ArtifactView)
    assert cluster.download(digest, copy) == 6
    assert copy.read_text() == "e4 e5\n"

    assert not cluster.branches(BranchFilter()).branches
    assert Machine(address="gpu-1", cents=40).cents == 40
    assert "digest" in ProjectVersion.__struct_fields__

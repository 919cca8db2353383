"""A program written against 0.4.0: queues a gang, lists its outputs, and transfers a file."""

import sys
import tempfile
from pathlib import Path

from ringrift_cluster.client import Client, Needs, NewWork, NotFound
from statemachine.commands.orphans import RegisterOrphan
from statemachine.schema.work import WorkStatus
from statemachine.settings import Billing

with Client(sys.argv[1]) as cluster, tempfile.TemporaryDirectory() as directory:
    cluster.change_setting("template/pair", {"argv": ["true"]})
    cluster.work_add(NewWork(work_id="pair-1", work_type="pair", template="pair", needs=Needs(nodes=2)))
    assert cluster.work("pair-1").work.status is WorkStatus.PENDING
    assert not cluster.outputs("pair-1").outputs

    original, copy = Path(directory, "notes.txt"), Path(directory, "copy.txt")
    original.write_text("first run\n")
    digest = cluster.upload(original)
    assert cluster.download_output(digest, copy) == 10
    assert copy.read_text() == "first run\n"
    try:
        cluster.remove_artifacts("0" * 64, reason="unknown")
    except NotFound:
        pass
    else:
        raise AssertionError("an unknown file was removed")

    assert RegisterOrphan(digest, 10, "games", ("v1",), "hex8_2p").config == "hex8_2p"
    assert Billing() == Billing()

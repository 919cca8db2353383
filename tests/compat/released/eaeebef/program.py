"""A program written against 0.6.0: creates a config with independent stages, and reads the origin of an item."""

import json
import sys

from ringrift_cluster.client import Client, NewWork

with Client(sys.argv[1]) as cluster:
    cluster.pause(True)
    cluster.change_setting("template/cached", {"argv": ["ls", "{cache}"]})
    stage = {"template": "cached"}
    setting = {
        "enabled": False,
        "initial": stage,
        "selfplay": {"stage": stage},
        "training": {"stage": stage, "pacing": "independent"},
        "gate": {"stage": stage},
    }
    cluster.config_create("toy", setting=setting)
    cluster.config_set("toy", {"stock": 3})
    stored = json.loads(bytes(cluster.setting("config/toy").value))
    assert stored["training"]["fixed_sizes"] == ["stock"]
    assert stored["selfplay"]["played_by"] == "champion"

    cluster.work_add(NewWork(work_id="listing", work_type="export", template="cached"))
    assert cluster.work("listing").work.origin

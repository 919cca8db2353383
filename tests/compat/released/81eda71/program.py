"""A program written against 0.7.0: writes settings with the fields of feature level 7, and reads them back."""

import json
import sys

from ringrift_cluster.client import Client

with Client(sys.argv[1]) as cluster:
    cluster.pause(True)
    cluster.change_setting("template/synced", {"argv": ["sync", "/dev/stdout"], "stdio": "files"})
    template = json.loads(bytes(cluster.setting("template/synced").value))
    assert template["stdio"] == "files"

    stage = {"template": "synced"}
    setting = {
        "enabled": False,
        "initial": stage,
        "selfplay": {"stage": stage},
        "training": {"stage": stage},
        "gate": {"stage": stage},
    }
    cluster.config_create("toy", setting=setting)
    cluster.config_set("toy", {"replace_jobs": True})
    config = json.loads(bytes(cluster.setting("config/toy").value))
    assert config["replace_jobs"] is True

    cluster.change_setting("retention", {"pipeline_items": 20_000})
    retention = json.loads(bytes(cluster.setting("retention").value))
    assert retention["pipeline_items"] == 20_000

"""Limits self-play to one job of seven games, by writing a setting back."""

import json
import os

from ringrift_cluster.client import Client

with Client(os.environ["RINGRIFT_API"]) as client:
    config = json.loads(bytes(client.setting("config/connect-four").value))
    config["selfplay"].update(stock=1, games_per_job=7, job_ms=0)
    client.change_setting("config/connect-four", config)

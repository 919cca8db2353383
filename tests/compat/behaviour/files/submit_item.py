"""Queues an item with the Python client."""

import os
import sys

from ringrift_cluster.client import Client, NewWork

with Client(os.environ["RINGRIFT_API"]) as client:
    client.work_add(NewWork(work_id=sys.argv[1], work_type="selfplay", template="hello", params={"games": "12"}))

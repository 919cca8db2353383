"""A provider of machines for autoscaling on any cloud that SkyPilot knows. An example: set TYPES and WHEEL to yours.

    python3 -m venv /opt/ringrift/sky && /opt/ringrift/sky/bin/pip install skypilot      # on every voter
    /opt/ringrift/sky/bin/sky api login              # as the node's user, at one server for all voters
    ringrift-node settings set autoscaling '{
      "enabled": true, "dry_run": true, "budget_cents": 500,
      "provider": ["/opt/ringrift/sky/bin/python", "/opt/ringrift/skypilot.py"]}'

SkyPilot needs its own virtual environment: it requires older versions of click and uvicorn than the node does.

A machine is a cluster of SkyPilot with one node. Log in on all voters with one service account, or as administrators:
a voter has to see and end what another one made.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

# SkyPilot reports usage to its makers by default. It passes this on with each request, and to the machines it launches.
os.environ["SKYPILOT_DISABLE_USAGE_COLLECTION"] = "1"

import sky

#: what may be rented: SkyPilot's resources, and what a node has there. Prices are per hour, in dollars
TYPES: dict[str, dict[str, Any]] = {
    "cpu-8": {"resources": {"cpus": "8+", "use_spot": True}, "price_per_hour": 0.15, "cpu_slots": 8, "ram_gb": 32},
    "l4": {
        "resources": {"accelerators": "L4:1", "use_spot": True},
        "price_per_hour": 0.35,
        "cpu_slots": 4,
        "ram_gb": 16,
        "gpus": 1,
        "gpu_memory_gb": 24,
    },
}
#: how the release gets onto a machine: a wheel that every voter has
WHEEL = Path("/opt/ringrift/ringrift_cluster-0.4.0-py3-none-any.whl")
#: SkyPilot's images have Python 3.10, so uv installs a newer one. The release then installs its own libraries: the
#: tested versions, and the build of torch that matches the driver.
SETUP = f"""
set -e
test -x ~/.local/bin/uv || curl -LsSf https://astral.sh/uv/install.sh | sh
test -x ~/node/bin/pip || ~/.local/bin/uv venv --seed --python 3.11 ~/node
~/node/bin/python -m pip install --no-deps ~/{WHEEL.name}
~/node/bin/python -m ringrift_cluster.fleet.libraries install ~/{WHEEL.name} workloads
"""
#: where each cloud announces that it reclaims a spot machine
NOTICE_URLS = {
    "AWS": "http://169.254.169.254/latest/meta-data/spot/instance-action",
    "GCP": "http://metadata.google.internal/computeMetadata/v1/instance/preempted",
    "Azure": "http://169.254.169.254/metadata/scheduledevents?api-version=2020-07-01",
}
_NOTICE_CASES = "\n".join(
    f"""*'"{cloud}"'*) export RINGRIFT_NOTICE_URL='{url}' ;;""" for cloud, url in NOTICE_URLS.items()
)
#: SkyPilot chooses the cloud and names it in SKYPILOT_CLUSTER_INFO. The node is restarted as by its systemd unit.
RUN = f"""
mkdir -p -m 700 ~/settings && cd ~/settings || exit 1
case "$SKYPILOT_CLUSTER_INFO" in
{_NOTICE_CASES}
esac
while :; do
    code=0
    ~/node/bin/ringrift-node serve --config ~/settings/node.toml || code=$?
    case $code in 0 | 2 | 70 | 130 | 143) exit $code ;; esac
    sleep 2
done
"""


def machines() -> list[dict[str, str]]:
    # The refresh drops machines that their cloud has reclaimed. It queries the cloud for each spot cluster that
    # matches, so the pattern leaves out everybody's other clusters. Another voter may have logged in as another user.
    clusters = sky.get(sky.status(["rented-*"], refresh=sky.StatusRefreshMode.AUTO, all_users=True))
    names = [cluster["name"] for cluster in clusters]
    return [{"name": name, "id": name} for name in names if name.startswith("rented-")]


def create(wanted: dict[str, Any]) -> dict[str, str]:
    """Launch a machine whose node joins the cluster by itself."""
    settings = {"node_id": wanted["name"], "cluster": wanted["cluster"], "role": "follower"}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        files = {"join-token": wanted["join_token"], "ca.crt": wanted["tls_ca"]}
        for setting, file in (("join_token_file", "join-token"), ("tls_ca", "ca.crt")):
            if files[file]:
                (folder / file).write_text(files[file])
                settings[setting] = f"~/settings/{file}"
        (folder / "node.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        task = {
            "resources": TYPES[wanted["type"]]["resources"],
            "file_mounts": {"~/settings": name, f"~/{WHEEL.name}": str(WHEEL)},
            "setup": SETUP,
            "run": RUN,
        }
        # JSON is YAML too.
        path = folder / "task.yaml"
        path.write_text(json.dumps(task))
        try:
            sky.get(sky.launch(sky.Task.from_yaml(str(path)), cluster_name=wanted["name"]))
        except sky.exceptions.ResourcesUnavailableError as error:
            return {"sold_out": str(error)}
    return {"name": wanted["name"], "id": wanted["name"]}


def answer(verb: str) -> object:
    if verb == "types":
        return [{"type": name, **{k: v for k, v in one.items() if k != "resources"}} for name, one in TYPES.items()]
    if verb == "list":
        return machines()
    if verb == "create":
        return create(json.load(sys.stdin))
    if verb == "destroy":
        name = json.load(sys.stdin)["name"]
        if name in {one["name"] for one in machines()}:
            sky.get(sky.down(name))
        return None
    raise SystemExit(f"{verb!r} is no verb; they are types, list, create and destroy")


if __name__ == "__main__":
    with contextlib.redirect_stdout(sys.stderr):
        made = answer(sys.argv[1] if len(sys.argv) > 1 else "")
    json.dump(made, sys.stdout)

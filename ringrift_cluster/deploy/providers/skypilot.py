"""An example autoscaling provider for any cloud that SkyPilot supports. Set TYPES and WHEEL for your deployment.

    python3 -m venv /opt/ringrift/sky && /opt/ringrift/sky/bin/pip install skypilot      # on every voter
    /opt/ringrift/sky/bin/sky api login              # as the node's user; all voters must use the same API server
    ringrift-node settings set autoscaling '{
      "enabled": true, "dry_run": true, "budget_cents": 500,
      "provider": ["/opt/ringrift/sky/bin/python", "/opt/ringrift/skypilot.py"]}'

SkyPilot needs its own virtual environment: it requires older versions of click and uvicorn than the node does.

Each machine is a single-node SkyPilot cluster. Log in on all voters with the same service account, or as
administrators, because each voter must be able to list and terminate machines that another voter launched.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

# Disable SkyPilot's default usage reporting. SkyPilot forwards this setting with each request and to new machines.
os.environ["SKYPILOT_DISABLE_USAGE_COLLECTION"] = "1"

import sky

#: Machine types that can be launched, with their SkyPilot resources and node capacity. Prices are in dollars per hour.
#: Memory sizes are the GiB that a node reports, which is less than the nominal size: 22.49 for an L4 with "24 GB".
TYPES: dict[str, dict[str, Any]] = {
    "cpu-8": {"resources": {"cpus": "8+", "use_spot": True}, "price_per_hour": 0.15, "cpu_slots": 8, "ram_gb": 30},
    "l4": {
        "resources": {"accelerators": "L4:1", "use_spot": True},
        "price_per_hour": 0.35,
        "cpu_slots": 4,
        "ram_gb": 15,
        "gpus": 1,
        "gpu_memory_gb": 22,
    },
}
#: The ringrift-cluster wheel to install on new machines. This file must exist on every voter.
WHEEL = Path("/opt/ringrift/ringrift_cluster-0.9.0-py3-none-any.whl")
#: Setup script for new machines. SkyPilot's images have Python 3.10, so uv installs a newer version. ringrift-cluster
#: then installs the tested versions of its dependencies, and the torch build that matches the GPU driver.
#: pip runs in isolation, because the image's pip settings could send the wheel to another directory.
SETUP = f"""
set -e
test -x ~/.local/bin/uv || curl -LsSf https://astral.sh/uv/install.sh | sh
test -x ~/node/bin/pip || ~/.local/bin/uv venv --seed --python 3.11 ~/node
PIP_CONFIG_FILE=/dev/null ~/node/bin/python -I -m pip --isolated install --no-index --no-deps ~/{WHEEL.name}
~/node/bin/python -I -m ringrift_cluster.fleet.libraries install ~/{WHEEL.name} workloads
"""
#: The URL at which each cloud provider announces that it is about to reclaim a spot instance.
NOTICE_URLS = {
    "AWS": "http://169.254.169.254/latest/meta-data/spot/instance-action",
    "GCP": "http://metadata.google.internal/computeMetadata/v1/instance/preempted",
    "Azure": "http://169.254.169.254/metadata/scheduledevents?api-version=2020-07-01",
}
_NOTICE_CASES = "\n".join(
    f"""*'"{cloud}"'*) export RINGRIFT_NOTICE_URL='{url}' ;;""" for cloud, url in NOTICE_URLS.items()
)
#: Script that runs the node, with the same restart policy as the systemd unit. SkyPilot reports the cloud that it
#: selected in SKYPILOT_CLUSTER_INFO.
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


def list_machines() -> list[dict[str, str]]:
    # Refreshing removes machines that the cloud provider has reclaimed. A refresh queries the cloud for each matching
    # spot cluster, so the name pattern excludes unrelated clusters. List the clusters of all users, because another
    # voter may be logged in as a different user.
    clusters = sky.get(sky.status(["rented-*"], refresh=sky.StatusRefreshMode.AUTO, all_users=True))
    names = [cluster["name"] for cluster in clusters]
    return [{"name": name, "id": name} for name in names if name.startswith("rented-")]


def create_machine(request: dict[str, Any]) -> dict[str, str]:
    """Launch a machine whose node joins the cluster automatically."""
    settings = {"node_id": request["name"], "cluster": request["cluster"], "role": "follower"}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        files = {"join-token": request["join_token"], "ca.crt": request["tls_ca"]}
        for setting, file in (("join_token_file", "join-token"), ("tls_ca", "ca.crt")):
            if files[file]:
                (folder / file).write_text(files[file])
                settings[setting] = f"~/settings/{file}"
        (folder / "node.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        task = {
            "resources": TYPES[request["type"]]["resources"],
            "file_mounts": {"~/settings": name, f"~/{WHEEL.name}": str(WHEEL)},
            "setup": SETUP,
            "run": RUN,
        }
        # SkyPilot expects YAML, and JSON is valid YAML.
        path = folder / "task.yaml"
        path.write_text(json.dumps(task))
        try:
            sky.get(sky.launch(sky.Task.from_yaml(str(path)), cluster_name=request["name"]))
        except sky.exceptions.ResourcesUnavailableError as error:
            return {"sold_out": str(error)}
    return {"name": request["name"], "id": request["name"]}


def run_provider_command(verb: str) -> object:
    if verb == "types":
        return [{"type": name, **{k: v for k, v in spec.items() if k != "resources"}} for name, spec in TYPES.items()]
    if verb == "list":
        return list_machines()
    if verb == "create":
        return create_machine(json.load(sys.stdin))
    if verb == "destroy":
        name = json.load(sys.stdin)["name"]
        if name in {machine["name"] for machine in list_machines()}:
            sky.get(sky.down(name))
        return None
    raise SystemExit(f"unknown command {verb!r}; expected types, list, create or destroy")


if __name__ == "__main__":
    with contextlib.redirect_stdout(sys.stderr):
        response = run_provider_command(sys.argv[1] if len(sys.argv) > 1 else "")
    json.dump(response, sys.stdout)

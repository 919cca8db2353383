"""Ray's side of the benchmark `project_packages`. This script runs with the interpreter of Ray's environment.

cluster DIRECTORY NODE...  Start the nodes, print their address, and run each line of standard input as a request.
driver ADDRESS REQUEST     Run one request in a new driver.
"""

import json
import sys
from pathlib import Path
from unittest import mock

import ray


def run_program(reports_path: str, import_torch: bool) -> None:
    import program

    program.report_start(reports_path, import_torch)


def run_tasks(request: dict, runtime_env: dict | None) -> None:
    task = ray.remote(run_program)
    variants = [task.options(resources={node: 1}, runtime_env=runtime_env) for node in request["nodes"]]
    ray.get([variant.remote(request["reports"], request["import_torch"]) for variant in variants])


def run_new_driver(address: str, request: dict) -> None:
    ray.init(address=address, runtime_env=request["runtime_env"])
    run_tasks(request, None)


def run_cluster(directory: Path, nodes: list[str]) -> None:
    from ray._private.node import Node
    from ray._private.runtime_env.working_dir import upload_working_dir_if_needed
    from ray.cluster_utils import Cluster

    cluster = Cluster()
    try:
        # Even without the dashboard and usage statistics, the API server queries the metadata services of clouds and
        # sends one report. Tasks do not need that server.
        with mock.patch.object(Node, "start_api_server"):
            for node in nodes:
                cluster.add_node(
                    resources={node: 1},
                    include_dashboard=False,
                    dashboard_agent_listen_port=0,
                    # By default, the nodes of one machine would share their environments and uv's cache.
                    runtime_env_dir_name=str(directory / node),
                    env_vars={"UV_CACHE_DIR": str(directory / node / "uv-cache")},
                )
        ray.init(address=cluster.address, log_to_driver=False)
        print(cluster.address, flush=True)
        for line in sys.stdin:
            request = json.loads(line)
            # Ray's public interface uploads a directory only in `ray.init`, which calls this function.
            run_tasks(request, upload_working_dir_if_needed(request["runtime_env"], include_gitignore=True))
            print("done", flush=True)
    finally:
        ray.shutdown()
        cluster.shutdown()


if __name__ == "__main__":
    if sys.argv[1] == "cluster":
        run_cluster(Path(sys.argv[2]), sys.argv[3:])
    else:
        run_new_driver(sys.argv[2], json.loads(sys.argv[3]))

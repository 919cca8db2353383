"""Shows that a cluster replaces a tiny network with a larger one, with the default growth settings.

    python -m tests.bench.network_growth [GAME] [--minutes 20]

A real cluster of one voter and one follower with one CPU slot trains a network of 1 channel and no residual block. The
run ends with the first switch, and fails if there is none within the given minutes of wall time. A wider network can
keep improving for the whole time, and then correctly does not grow.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from pathlib import Path

from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client
from tests.bench.openspiel import KEY, POLL_S, cpu_seconds
from tests.support.node_processes import TestCluster


def train_until_switch(rules: str, cluster: TestCluster, minutes: float) -> bool:
    """Print each step of the growth, and return whether the config switched to a larger network in time."""
    url = cluster.leader().url

    def run_command(*words: str) -> None:
        result = CliRunner().invoke(app, words, env={"RINGRIFT_API": url})
        assert result.exit_code == 0, result.output
        print(result.output, flush=True)

    run_command("configs", "create", KEY, "--openspiel", rules, "--channels", "1", "--blocks", "0")
    start_s = time.monotonic()
    with Client(url) as client:
        network = first_network = client.config(KEY).network
        assert first_network is not None
        while network and network.channels == first_network.channels and time.monotonic() < start_s + 60 * minutes:
            time.sleep(POLL_S)  # The cluster trains in real time.
            previous_network, network = network, client.config(KEY).network
            if network != previous_network:
                print(f"{time.monotonic() - start_s:.0f} s, {cpu_seconds(cluster):.0f} CPU s: {network}", flush=True)
        has_attempts = bool(client.branches().branches)
    run_command("pause", KEY)
    run_command("tests", "list", "--config", KEY)
    if has_attempts:
        run_command("branch", "show", KEY)
    return network is not None and network.channels > first_network.channels


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", nargs="?", default="hex(board_size=5)")
    parser.add_argument("--minutes", type=float, default=20)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="growth-") as folder:
        cluster = TestCluster(Path(folder), voters=1, followers=1, cpu_slots=1)
        try:
            cluster.start()
            has_switched = train_until_switch(args.game, cluster, args.minutes)
        finally:
            cluster.stop()
    sys.exit(0 if has_switched else f"the network did not grow within {args.minutes:g} minutes")


if __name__ == "__main__":
    main()

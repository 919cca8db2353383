"""`serve` refuses a voter's network settings once, and each command that it prints is then accepted."""

from __future__ import annotations

import os
import shlex
import socket
from itertools import combinations
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
from click.testing import CliRunner, Result

from ringrift_cluster.cli.app import app
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import store_node_id
from ringrift_cluster.node import process
from ringrift_cluster.raft.data_dir import DataDir
from tests.support.setup_steps import FOLLOWER, read_setup_variants

SECRET = "do-not-print-0123456789"
PARTS = {
    "bind": ["--bind", "0.0.0.0"],
    "insecure": ["--insecure"],
    "secret": ["--cluster-secret-file", "secret"],
    "token": ["--auth-token-file", "secret"],
    "tls": ["--tls-cert", "certs/a.crt", "--tls-key", "certs/a.key", "--tls-ca", "certs/ca.crt"],
}


class Hosts:
    """Runs `serve` under any host name, up to the start of the node."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._monkeypatch = monkeypatch
        self.started: list[NodeConfig] = []
        monkeypatch.setattr(process, "serve", lambda config, _: self.started.append(config) or 0)

    def serve(self, host: str, *arguments: str) -> Result:
        self._monkeypatch.setattr(socket, "gethostname", lambda: host)
        return CliRunner().invoke(app, ["serve", *arguments])

    def follow_refusal(self, refusal: Result) -> list[NodeConfig]:
        """Check that the printed commands start each voter, and return the configurations of all variants."""
        assert refusal.exit_code == 2
        assert SECRET not in refusal.output
        for name in ("ringrift-secret", "ringrift-token"):
            (Path.home() / name).write_text(SECRET)
        variants = read_setup_variants(refusal.output)
        for steps in variants:
            for step in steps:
                if step.commands and step.commands[-1].startswith("ringrift-node serve") and FOLLOWER not in step.hosts:
                    for host in step.hosts:
                        result = self.serve(host, *shlex.split(step.commands[-1])[2:])
                        assert result.exit_code == 0, result.output
        assert [(config.node_id, config.is_voter) for config in self.started] == [
            (name, True) for _ in variants for name in "abc"
        ]
        assert self.started[-1].exposure == ""
        return self.started


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    for name in [name for name in os.environ if name.startswith("RINGRIFT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text(SECRET)
    return Hosts(monkeypatch)


@pytest.mark.parametrize("names", [names for count in range(6) for names in combinations(PARTS, count)], ids="+".join)
def test_any_subset_of_the_settings_works_at_the_second_attempt(hosts: Hosts, names: tuple[str, ...]) -> None:
    result = hosts.serve("a", "--cluster", "a,b,c", *(word for name in names for word in PARTS[name]))
    protections = ({"tls", "token"}, {"tls", "insecure"}, {"secret", "insecure"})
    if "bind" in names and any(protection <= set(names) for protection in protections):
        assert result.exit_code == 0
    else:
        assert [path.name for path in Path.home().iterdir()] == ["secret"]
        hosts.follow_refusal(result)


@pytest.mark.parametrize(
    ("host", "options"),
    [
        ("unlisted", "--bind 0.0.0.0"),
        ("unlisted", "--role voter"),
        ("unlisted", "--node-id b"),
        ("a", "--bind 192.0.2.1 --port 8770 --raft-port 8771"),
        ("a", "--bind 0.0.0.0 --advertise a:8770 --port 9000"),
        ("a", "--tls-ca ca.crt"),
        ("a", "--tls-cert certs/a.crt"),
        ("a", "--bind 0.0.0.0 --insecure --cluster-secret-file secret --tls-key node.key"),
    ],
)
def test_the_settings_of_one_machine_are_completed_and_adapted_to_the_others(
    hosts: Hosts, host: str, options: str
) -> None:
    configs = hosts.follow_refusal(hosts.serve(host, "--cluster", "a,b,c", *options.split()))
    assert {config.bind for config in configs if config.node_id != "a"} == {"0.0.0.0"}


def test_other_options_survive_the_shell(hosts: Hosts) -> None:
    options = ("--data-dir", "~/my $data's", "--available", "Sat Sun", "--stop-jobs", "--cpu-slots", "0")
    for config in hosts.follow_refusal(hosts.serve("a", "--peers", "a b;c", *options)):
        assert (config.data_dir.name, config.available) == ("my $data's", "Sat Sun")
        assert (config.stop_jobs, config.cpu_slots) == (True, 0)


def test_secrets_from_variables_and_files_are_used_but_not_printed(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("node.toml").write_text(f'cluster = ["a", "b", "c"]\nnode_id = "a"\nauth_token = "{SECRET}-token"\n')
    monkeypatch.setenv("RINGRIFT_CLUSTER_SECRET", f"{SECRET}-secret")
    for config in hosts.follow_refusal(hosts.serve("a", "--config-file", "node.toml")):
        secrets = [secret and secret.get_secret_value() for secret in (config.auth_token, config.cluster_secret)]
        assert secrets == [f"{SECRET}-token", f"{SECRET}-secret"]


def test_the_data_directory_of_a_local_run_costs_no_further_attempt(hosts: Hosts) -> None:
    data_dir = Path.home() / ".local/state/ringrift"
    data_dir.mkdir(parents=True)
    store_node_id(data_dir, "127.0.0.1:8770")
    configs = hosts.follow_refusal(hosts.serve("a", "--cluster", "a,b,c"))
    assert data_dir not in {config.data_dir for config in configs}


@pytest.fixture
def aliased_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the name `b` resolve to an address of this machine."""
    addresses = {"a": "10.9.0.1", "b": "10.9.0.2", "c": "10.9.0.3"}
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, _: [(0, 0, 0, "", (addresses[host], 0))])
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"eth0": [SimpleNamespace(address=addresses["b"])]})


@pytest.mark.usefixtures("aliased_host")
def test_a_voter_that_is_listed_by_an_alias_works_at_the_second_attempt(hosts: Hosts) -> None:
    hosts.follow_refusal(hosts.serve("vm-17", "--cluster", "a,b,c"))


@pytest.mark.usefixtures("aliased_host")
@pytest.mark.parametrize("options", ["a,c", "a,b:9000,c", "a,b,c --role follower", "a,b,c --node-id d"])
def test_any_other_node_is_a_follower(hosts: Hosts, options: str) -> None:
    assert hosts.serve("vm-17", "--cluster", *options.split()).exit_code == 0
    assert not hosts.started[0].is_voter


@pytest.mark.parametrize(("stored_id", "warning_count"), [("127.0.0.1:8770", 1), ("d", 0)])
def test_a_follower_in_the_directory_of_a_local_run_is_warned(hosts: Hosts, stored_id: str, warning_count: int) -> None:
    data_dir = DataDir(Path.home() / "data")
    data_dir.create()
    data_dir.journal_file.touch()
    store_node_id(data_dir.root, stored_id)
    assert hosts.serve("d", "--cluster", "a,b,c", "--data-dir", str(data_dir.root)).exit_code == 0
    assert len(hosts.started[0].warnings) == warning_count

"""`serve --cluster` on hosts with network names, up to the moment at which the node would open its Raft log."""

from __future__ import annotations

import os
import shlex
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psutil
import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.client.defaults import find_saved_cluster
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import store_node_id
from ringrift_cluster.config.voter_credentials import CredentialFiles
from ringrift_cluster.extensions.ssh_fleet.workflows.create import _reject_directory_of_other_cluster
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.node import interpreter_tuning, log_format, process
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.security.tls import NodeTlsContexts, format_renewal_advice
from tests.support.messages import mentions
from tests.support.setup_steps import read_setup_steps

ABC = "--cluster a,b,c"
ADDRESSES = {"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}


class Hosts:
    """Runs `serve` under any host name, with a home directory for each host. No host listens on the network."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder, self._monkeypatch = folder, monkeypatch
        self._started: list[NodeConfig] = []
        #: The output of the last command.
        self.output = ""
        #: The loopback port that stands for the API port of each running host.
        self.ports: dict[str, int] = {}
        #: The network addresses of the host that runs the next command.
        self.addresses: list[str] = []
        monkeypatch.setattr(process, "_run_node_restarting_on_role_change", self._record_start)
        monkeypatch.setattr(process, "_open_http_socket", lambda _: socket.socket())
        monkeypatch.setattr(interpreter_tuning, "tune_interpreter", lambda: None)
        monkeypatch.setattr(log_format, "configure_logging", lambda *_: None)
        monkeypatch.setattr(socket, "create_connection", self._connect)
        monkeypatch.setattr(socket, "getaddrinfo", lambda host, _: [(0, 0, 0, "", (ADDRESSES.get(host, host), 0))])
        monkeypatch.setattr(
            psutil, "net_if_addrs", lambda: {"eth0": [SimpleNamespace(address=address) for address in self.addresses]}
        )

    async def _record_start(self, config: NodeConfig, *_: object) -> process.NodeExitResult:
        self._started.append(config)
        if config.is_voter:
            write_raft_log(config.data_dir)
        return process.NodeExitResult(0, restart=False)

    def _connect(self, address: tuple[str, int], timeout_s: float) -> socket.socket:
        if address[0] not in self.ports:
            raise ConnectionRefusedError
        link = socket.socket()
        link.connect(("127.0.0.1", self.ports[address[0]]))
        return link

    def get_data_dir(self, host: str) -> Path:
        return self._folder / host / ".local/state/ringrift"

    def get_files(self, host: str) -> CredentialFiles:
        return CredentialFiles(self.get_data_dir(host))

    def format_join_option(self, host: str) -> str:
        return f"--join-file {self.get_files(host).join_value}"

    def serve(self, host: str, options: str) -> int:
        (self._folder / host).mkdir(exist_ok=True)
        self._monkeypatch.setenv("HOME", str(self._folder / host))
        self._monkeypatch.setattr(socket, "gethostname", lambda: host)
        result = CliRunner().invoke(app, ["serve", *shlex.split(options)], catch_exceptions=False)
        self.output = result.output
        return result.exit_code

    def start(self, host: str, options: str) -> NodeConfig:
        assert self.serve(host, options) == 0, self.output
        return self._started[-1]

    def assert_refused(self, host: str, options: str, *expected_words: object) -> None:
        """Check that the command fails, and that it changes no file."""
        files_before = self._read_all_files()
        assert self.serve(host, options) == 2
        assert mentions(self.output, *expected_words), self.output
        assert "--insecure" not in self.output
        assert self._read_all_files() == files_before

    def _read_all_files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self._folder.rglob("*") if path.is_file()}

    @contextmanager
    def listen(self, host: str, config: NodeConfig) -> Iterator[None]:
        """Answer one handshake at the address of a host, with the certificate of a node."""
        assert config.tls
        context = NodeTlsContexts(config.tls).http_server
        assert context

        def answer() -> None:
            with suppress(OSError, ssl.SSLError), listener.accept()[0] as link:
                context.wrap_socket(link, server_side=True).close()

        with socket.socket() as listener:
            listener.bind(("127.0.0.1", 0))
            listener.listen()
            listener.settimeout(30)
            self.ports[host] = listener.getsockname()[1]
            thread = threading.Thread(target=answer)
            thread.start()
            yield
            thread.join()
            del self.ports[host]


def write_raft_log(data_dir: Path) -> None:
    DataDir(data_dir).create()
    DataDir(data_dir).journal_file.touch()


def read_shared_secrets(config: NodeConfig) -> tuple[str, bytes]:
    """Check that a node is secure and has a valid voter certificate, and return its root token and CA."""
    assert config.tls
    assert config.auth_token
    certificate = NodeTlsContexts(config.tls).certificate
    assert certificate
    assert (certificate.node_id, certificate.voter, config.exposure) == (config.node_id, True, "")
    assert config.advertise_host in certificate.hosts
    return config.auth_token.get_secret_value(), config.tls.ca.read_bytes()


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    for name in [name for name in os.environ if name.startswith("RINGRIFT_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text("0123456789abcdefghij")
    return Hosts(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("cluster", "address", "bind"),
    [
        ("a,b,c", "", "0.0.0.0"),
        ("'c;b a'", "", "0.0.0.0"),
        ("x=192.0.2.1:8770,y=192.0.2.2:9000/9005,z=192.0.2.3", "192.0.2.1", "0.0.0.0"),
        ("x=[2001:db8::1],y=[2001:db8::2],z=[2001:db8::3]", "2001:db8::1", "::"),
    ],
)
def test_the_printed_steps_give_all_voters_the_same_secrets(
    hosts: Hosts, cluster: str, address: str, bind: str
) -> None:
    hosts.addresses = [address] if address else []
    first = hosts.start("a", f"""--cluster {cluster} --data-dir "~/my $data's" """)
    printed = hosts.output
    copy, *steps = read_setup_steps(printed)
    hosts.addresses = []
    configs = [first]
    for host, step in zip("bc", steps, strict=False):
        Path(host).mkdir()
        shutil.copy(copy.source, copy.target.replace("~", host))
        configs.append(hosts.start(host, step.commands[0].removeprefix("ringrift-node serve ")))
        assert not hosts.output
    assert [config.node_id for config in configs] == [voter.id for voter in first.voters]
    assert {(config.is_voter, config.bind, config.problems) for config in configs} == {(True, bind, ())}
    ((token, _),) = set(map(read_shared_secrets, configs))
    assert token not in printed
    assert Path(copy.source).read_text().strip() not in printed


def test_only_the_owner_can_read_the_secrets(hosts: Hosts) -> None:
    umask = os.umask(0)
    try:
        hosts.start("a", "--cluster a")
    finally:
        os.umask(umask)
    files = hosts.get_files("a")
    paths = (files.folder, files.ca_key, files.key, files.root_token, files.join_value, Path("a/.config/ringrift"))
    assert {path.stat().st_mode & 0o077 for path in paths} == {0}


@pytest.mark.parametrize("cluster", ["a,b,c", "b,c,a"])
def test_only_the_first_voter_creates_a_cluster(hosts: Hosts, cluster: str) -> None:
    hosts.assert_refused("b", f"--cluster {cluster}", "a", "--join-file")


def test_a_restart_needs_no_value_and_renews_the_certificate(hosts: Hosts) -> None:
    secrets = read_shared_secrets(hosts.start("a", ABC))
    hosts.start("b", hosts.format_join_option("a"))
    for host, options in (("a", ABC), ("b", ABC), ("b", f"{ABC} {hosts.format_join_option('a')}")):
        old_certificate = hosts.get_files(host).cert.read_bytes()
        assert read_shared_secrets(hosts.start(host, options)) == secrets
        assert hosts.get_files(host).cert.read_bytes() != old_certificate
        assert not hosts.output
    assert mentions(format_renewal_advice(hosts.get_files("b").cert, "b"), "nodes restart b")


def test_a_moved_voter_has_a_certificate_for_its_new_address(hosts: Hosts) -> None:
    secrets = read_shared_secrets(hosts.start("a", "--cluster a"))
    assert read_shared_secrets(hosts.start("a", "--cluster a=192.0.2.9")) == secrets
    assert Path("a/.config/ringrift/api").read_text() == "https://192.0.2.9:8770"


def test_a_replaced_root_token_reaches_the_commands_and_new_voters(hosts: Hosts) -> None:
    hosts.start("a", ABC)
    hosts.get_files("a").root_token.write_text("a-new-root-token-0123456789")
    hosts.start("a", ABC)
    token, _ = read_shared_secrets(hosts.start("b", hosts.format_join_option("a")))
    assert token == Path("a/.config/ringrift/token").read_text() == "a-new-root-token-0123456789"


def test_the_ca_can_be_replaced(hosts: Hosts) -> None:
    hosts.start("a", ABC)
    hosts.start("other", "--cluster other")
    files, new_files = hosts.get_files("a"), hosts.get_files("other")
    files.ca_cert.write_bytes(new_files.ca_cert.read_bytes() + files.ca_cert.read_bytes())
    shutil.copy(new_files.ca_key, files.ca_key)
    config = hosts.start("a", ABC)
    shutil.copy(new_files.ca_cert, files.ca_cert)
    assert read_shared_secrets(config)[1] == new_files.ca_cert.read_bytes()


@pytest.mark.parametrize("completed_writes", range(7))
def test_a_first_start_can_be_repeated_after_a_crash(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch, completed_writes: int
) -> None:
    replace, remaining_writes = Path.replace, iter(range(completed_writes + 1))  # The node ID is written first.

    def replace_or_crash(*arguments: Any) -> Path:
        if next(remaining_writes, None) is None:
            raise SystemExit(137)
        return replace(*arguments)

    with monkeypatch.context() as patches:
        patches.setattr(Path, "replace", replace_or_crash)
        assert hosts.serve("a", ABC) == 137
    with suppress(FileNotFoundError):
        shutil.copy(hosts.get_files("a").join_value, "early-copy")
    first = hosts.start("a", ABC)
    value = "early-copy" if Path("early-copy").exists() else read_setup_steps(hosts.output)[0].source
    assert read_setup_steps(hosts.output)
    assert read_shared_secrets(hosts.start("b", f"--join-file {value}")) == read_shared_secrets(first)
    assert Path("a/.config/ringrift/token").read_text().strip() == read_shared_secrets(first)[0]


def test_a_first_voter_that_has_lost_its_disk_creates_no_second_cluster(hosts: Hosts) -> None:
    hosts.start("a", ABC)
    second = hosts.start("b", hosts.format_join_option("a"))
    shutil.rmtree("a")
    with hosts.listen("b", second):
        hosts.assert_refused("a", ABC, "b", "--join-file")
    with hosts.listen("b", second):
        assert read_shared_secrets(hosts.start("a", hosts.format_join_option("b"))) == read_shared_secrets(second)


def test_the_value_of_another_cluster_or_voter_list_is_refused(hosts: Hosts) -> None:
    first = hosts.start("a", ABC)
    hosts.start("other", f"{ABC} --node-id a")
    hosts.assert_refused("b", f"--cluster a,b {hosts.format_join_option('a')}", "a,b,c")
    with hosts.listen("a", first):
        hosts.assert_refused("b", hosts.format_join_option("other"), "a:8770")
    hosts.assert_refused("a", hosts.format_join_option("other"), "--data-dir")


@pytest.mark.parametrize(
    "options", ["", ABC, "--role follower", "--ephemeral", "--port 0", "--node-id d --advertise d", "--role voter"]
)
def test_a_follower_refuses_the_value_of_the_voters(hosts: Hosts, options: str) -> None:
    hosts.start("a", ABC)
    hosts.assert_refused("d", f"{hosts.format_join_option('a')} {options}", "join-command")


def test_a_future_voter_starts_as_a_follower_with_a_voter_certificate(hosts: Hosts) -> None:
    secrets = read_shared_secrets(hosts.start("a", ABC))
    for options in (f"{hosts.format_join_option('a')} --role voter --node-id d", ABC):
        config = hosts.start("d", f"{options} --advertise d")
        assert (read_shared_secrets(config), config.is_voter, config.bind) == (secrets, False, "0.0.0.0")


@pytest.mark.parametrize("options", ["--insecure", "--auth-token-file secret", "--tls-cert a.crt --tls-key a.key"])
def test_other_credentials_cannot_be_combined_with_the_value(hosts: Hosts, options: str) -> None:
    hosts.start("a", ABC)
    hosts.assert_refused("a", f"{ABC} {options}", hosts.get_files("a").folder)
    hosts.assert_refused("b", f"{hosts.format_join_option('a')} {options}")


@pytest.mark.parametrize("damaged_file", ["certs/ca.crt", "certs/ca.key", "token"])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_damaged_credentials_are_never_replaced(hosts: Hosts, damaged_file: str, is_deleted: bool) -> None:
    hosts.start("a", ABC)
    path = hosts.get_files("a").folder / damaged_file
    path.unlink()
    if not is_deleted:
        path.write_text("?")
    hosts.assert_refused("a", ABC, hosts.get_data_dir("a") if path.name == "token" and is_deleted else "credentials")


@pytest.mark.parametrize(
    "options",
    [
        f"{ABC} --bind 0.0.0.0 --insecure --cluster-secret-file secret",
        f"{ABC} --bind 0.0.0.0 --auth-token-file secret --tls-cert a.crt --tls-key a.key --tls-ca ca.crt",
        f"{ABC} --advertise a",
        "--cluster a=127.0.0.1:8770,b=127.0.0.1:8780 --node-id a",
    ],
)
def test_a_voter_with_other_settings_gets_no_credentials(hosts: Hosts, options: str) -> None:
    for _ in range(2):
        assert hosts.start("a", options).voter_credentials is None
    assert not hosts.get_files("a").folder.exists()
    assert find_saved_cluster() is None
    hosts.assert_refused("a", ABC, hosts.get_data_dir("a"))


@pytest.mark.parametrize(
    "options",
    [
        f"{ABC} --bind 127.0.0.1",
        f"{ABC} --auth-token-file secret",
        f"{ABC} --bind 0.0.0.0 --cluster-secret-file secret",
        "--cluster 127.0.0.1:8770 --bind 0.0.0.0 --node-id 127.0.0.1:8770",
    ],
)
def test_incomplete_settings_are_refused_without_advice_to_run_insecurely(hosts: Hosts, options: str) -> None:
    hosts.assert_refused("a", options, "--tls-cert")


def test_the_variables_of_commands_do_not_become_the_credentials(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGRIFT_AUTH_TOKEN", "a-token-of-another-cluster")
    monkeypatch.setenv("RINGRIFT_TLS_CA", "other.crt")
    assert read_shared_secrets(hosts.start("a", "--cluster a"))[0] != "a-token-of-another-cluster"
    assert read_setup_steps(hosts.output)[0].commands[0] == "unset RINGRIFT_TLS_CA RINGRIFT_AUTH_TOKEN"


def test_commands_connect_to_their_own_voter_first(hosts: Hosts) -> None:
    hosts.start("a", ABC)
    token, ca = read_shared_secrets(hosts.start("b", hosts.format_join_option("a")))
    saved = find_saved_cluster()
    assert saved
    assert saved.read_api_addresses() == "https://b:8770,https://a:8770,https://c:8770"
    assert (saved.operator_token_path.read_text().strip(), saved.ca_cert_path.read_bytes()) == (token, ca)
    with pytest.raises(InvalidFleetInputError):
        _reject_directory_of_other_cluster(saved, ("x=192.0.2.9:8770",))


@pytest.mark.parametrize("name", ["api", "token", "certs/ca.key"])
def test_another_saved_cluster_is_kept(hosts: Hosts, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    folder = Path("a/.config/ringrift")
    (folder / name).parent.mkdir(parents=True)
    (folder / name).write_text("other")
    token, _ = read_shared_secrets(hosts.start("a", "--cluster a"))
    assert [path.read_text() for path in folder.rglob("*") if not path.is_dir()] == ["other"]
    monkeypatch.setenv(*read_setup_steps(hosts.output)[0].commands[0].removeprefix("export ").split("="))
    hosts.start("a", "--cluster a")
    saved = find_saved_cluster()
    assert saved
    assert (saved.read_api_addresses(), saved.operator_token_path.read_text().strip()) == ("https://a:8770", token)


def test_the_data_directory_of_a_local_run_is_left_alone(hosts: Hosts) -> None:
    write_raft_log(hosts.get_data_dir("a"))
    store_node_id(hosts.get_data_dir("a"), "127.0.0.1:8770")
    hosts.assert_refused("a", ABC, "--data-dir", "--carry-over")


def test_a_voter_may_be_listed_by_an_alias(hosts: Hosts) -> None:
    hosts.addresses = [ADDRESSES["a"]]
    assert hosts.start("vm-16", ABC).node_id == "a"
    hosts.addresses = [ADDRESSES["b"]]
    hosts.assert_refused("vm-17", ABC, "--join-file")
    assert hosts.start("vm-17", f"{ABC} {hosts.format_join_option('vm-16')}").node_id == "b"


@pytest.mark.parametrize("options", ["a,c", "a,b:9000,c", "a,b,c --role follower", "a,b,c --node-id d"])
def test_any_other_node_is_a_follower(hosts: Hosts, options: str) -> None:
    hosts.addresses = [ADDRESSES["b"]]
    assert not hosts.start("vm-17", f"--cluster {options}").is_voter


def test_a_follower_does_not_start_in_the_directory_of_a_local_run(hosts: Hosts) -> None:
    for host, stored_id in (("d", "127.0.0.1:8770"), ("e", "e")):
        write_raft_log(hosts.get_data_dir(host))
        store_node_id(hosts.get_data_dir(host), stored_id)
    hosts.assert_refused("d", ABC, "--data-dir")
    assert not hosts.start("e", ABC).is_voter

"""How a node derives its ID, role, addresses and network exposure from its settings."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.config.derived_config import NodeConfig, load_node_config, resolve_node_config
from ringrift_cluster.config.members import SettingsError, store_node_id
from ringrift_cluster.config.node_settings import Role
from ringrift_cluster.config.settings_loader import load_node_settings
from tests.ringrift_cluster.config.conftest import THREE, decide
from tests.support.messages import mentions, raises_with

REMOTE = "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3"


def test_a_node_whose_id_is_listed_is_a_voter_and_takes_its_ports_from_the_list() -> None:
    config = decide(cluster=THREE, node_id="n2")
    assert (config.role, config.port, config.raft_port, config.url) == (
        Role.VOTER,
        9011,
        9012,
        "http://127.0.0.1:9011",
    )
    assert [m.raft_address for m in config.voters] == ["127.0.0.1:9002", "127.0.0.1:9012", "127.0.0.1:9022"]


def test_a_node_whose_address_is_listed_is_a_voter_under_the_listed_id() -> None:
    config = decide(cluster=REMOTE, advertise="10.0.0.2", bind="0.0.0.0", insecure=True, cluster_secret="s")
    assert (config.node_id, config.role, config.port) == ("b", Role.VOTER, 8770)


def test_a_host_that_is_listed_by_name_is_a_voter_without_any_further_flag() -> None:
    config = decide(cluster="a,b,c", hostname="b.example.org", bind="0.0.0.0", insecure=True, cluster_secret="s")
    assert (config.node_id, config.role, config.url) == ("b", Role.VOTER, "http://b:8770")


def test_a_host_that_is_listed_once_needs_no_port() -> None:
    assert decide(cluster="127.0.0.1:19001").port == 19001
    assert decide(cluster=THREE, role="follower").port == 8770


def test_unlisted_node_is_a_follower_with_raft_port_next_to_http() -> None:
    config = decide(cluster=THREE, port=9031)
    assert (config.node_id, config.role, config.raft_port) == ("box-abc123", Role.FOLLOWER, 9032)
    assert config.url == "http://127.0.0.1:9031"


def test_the_stored_identity_is_kept() -> None:
    assert decide(cluster=THREE, stored_id="n3").port == 9021
    assert decide(cluster=THREE, stored_id="gpu-7", port=9031).node_id == "gpu-7"


@pytest.mark.parametrize(
    ("listed", "flags"),
    [
        ("localhost:9001", {}),
        ("LocalHost:9001", {"port": 9001}),
        ("localhost.:9001", {"port": 9001}),
        ("127.0.0.1:9001", {"bind": "localhost"}),
        ("127.0.0.1:9001", {"bind": "localhost", "port": 9001}),
        ("localhost:9001", {"advertise": "127.0.0.1:9001"}),
        ("a=[0:0::1]:9001", {"bind": "::1"}),
        ("Box:9001", {"hostname": "box.example.org", "bind": "0.0.0.0", "insecure": True, "cluster_secret": "s"}),
        ("10.0.0.7:9001", {"port": 9001, "bind": "0.0.0.0", "insecure": True, "cluster_secret": "s"}),
    ],
)
def test_a_voter_finds_itself_under_every_spelling_of_its_address(listed: str, flags: dict[str, Any]) -> None:
    hostname = flags.pop("hostname", "box")
    given = load_node_settings({"cluster": listed, **flags})
    config = resolve_node_config(
        given, stored_id=None, hostname=hostname, fresh_id="f", interfaces=["127.0.0.1", "10.0.0.7"]
    )
    assert (config.role, config.port, config.node_id) == (
        Role.VOTER,
        9001,
        listed.partition("=")[0] if "=" in listed else listed,
    )


def test_a_node_beside_a_voter_of_its_machine_is_a_follower() -> None:
    def decided(**flags: Any) -> NodeConfig:
        given = load_node_settings({"cluster": "10.0.0.7:9001", **flags})
        return resolve_node_config(
            given, stored_id=None, hostname="box", fresh_id="f", interfaces=["127.0.0.1", "10.0.0.7"]
        )

    assert decided(port=9031).role is Role.FOLLOWER
    assert decided(port=9001, role="follower").role is Role.FOLLOWER
    assert decided(port=9001, bind="127.0.0.9").role is Role.FOLLOWER
    with pytest.raises(SettingsError, match=r"--bind 0\.0\.0\.0"):
        decided(port=9001)


TLS = {"tls_cert": "c", "tls_key": "k", "tls_ca": "ca"}


def test_token_and_tls_suffice_to_listen_on_the_network() -> None:
    voter = decide(cluster=REMOTE, node_id="a", bind="0.0.0.0", auth_token="t", **TLS)
    assert (voter.url, voter.exposure, voter.warnings) == ("https://10.0.0.1:8770", "", ())
    assert {m.url[:8] for m in voter.voters} == {"https://"}
    joining = load_node_settings({"cluster": REMOTE, "bind": "10.0.0.9", **TLS, "join_token": "j"})
    joined = load_node_settings({"cluster": REMOTE, "bind": "10.0.0.9", **TLS})
    for settings, has_own in ((joining, False), (joined, True)):
        config = resolve_node_config(settings, stored_id=None, hostname="box", fresh_id="box-abc123", joined=has_own)
        assert (config.url, config.exposure) == ("https://10.0.0.9:8770", "")


def test_tls_client_node_serves_loopback_in_plaintext() -> None:
    follower = decide(cluster=REMOTE, tls_ca="ca", port=9000)
    assert follower.url == "http://127.0.0.1:9000"
    assert follower.voters[0].url.startswith("https://")


def test_what_insecure_leaves_open_is_said_in_words() -> None:
    protections = ({}, {"auth_token": "t"}, TLS)
    configs = [decide(cluster=REMOTE, bind="10.0.0.9", insecure=True, **flags) for flags in protections]
    assert len({config.exposure for config in configs}) == len(protections)
    assert all(config.exposure in config.warnings for config in configs)
    assert "10.0.0.9" in configs[0].exposure


#: flags, and the values and options that the error must name
CONTRADICTIONS: dict[str, tuple[dict[str, Any], str]] = {
    "no voters": ({}, "--cluster RINGRIFT_P2P_VOTERS"),
    "another identity": ({"cluster": THREE, "node_id": "n1", "stored_id": "n2"}, "n1 n2 --data-dir"),
    "a list after one machine alone": (
        {"cluster": THREE, "port": 9001, "stored_id": "127.0.0.1:8770"},
        "127.0.0.1:8770 n1 --data-dir",
    ),
    "one machine alone after a list": (
        {"cluster": "127.0.0.1:8770", "stored_id": "a"},
        "a 127.0.0.1:8770 --data-dir",
    ),
    "voter not listed": ({"cluster": THREE, "role": "voter", "node_id": "x", "port": 1}, "x --role --cluster"),
    "follower listed": ({"cluster": THREE, "role": "follower", "node_id": "n1"}, "n1 --role follower"),
    "listed under another id": ({"cluster": THREE, "node_id": "x", "port": 9001}, "x=127.0.0.1:9001"),
    "id in other letters": ({"cluster": THREE, "node_id": "N1", "port": 9031}, "N1 n1"),
    "address twice in two spellings": ({"cluster": "a=localhost:1,b=127.0.0.1:1"}, "127.0.0.1:1 --cluster"),
    "id and address disagree": (
        {"cluster": REMOTE, "node_id": "a", "advertise": "10.0.0.2:8770"},
        "10.0.0.1:8770 --advertise 10.0.0.2:8770 b",
    ),
    "advertise is not the listed address": (
        {"cluster": REMOTE, "node_id": "a", "advertise": "10.0.0.9"},
        "--advertise 10.0.0.9:8770",
    ),
    "port is not the listed one": ({"cluster": THREE, "node_id": "n1", "port": 9002}, "--port 9002"),
    "raft port is not the listed one": ({"cluster": THREE, "node_id": "n1", "raft_port": 7}, "--raft-port 7"),
    "bound to loopback": ({"cluster": REMOTE, "node_id": "a"}, "--bind 0.0.0.0"),
    "wildcard without address": ({"cluster": THREE, "bind": "0.0.0.0"}, "--advertise 0.0.0.0"),
    "open without protection": ({"cluster": REMOTE, "bind": "10.0.0.9"}, "--tls-cert --auth-token-file"),
    "open without TLS": ({"cluster": REMOTE, "bind": "10.0.0.9", "auth_token": "t"}, "--tls-cert"),
    "open without a token": ({"cluster": REMOTE, "bind": "10.0.0.9", **TLS}, "--auth-token-file"),
    "open as a client only": (
        {"cluster": REMOTE, "bind": "10.0.0.9", "tls_ca": "ca", "join_token": "j"},
        "--tls-cert",
    ),
    "half of TLS": ({"cluster": THREE, "port": 1, "tls_cert": "c"}, "--tls-cert --tls-key --tls-ca"),
    "a move to TLS without TLS": (
        {"cluster": THREE, "node_id": "n1", "tls_transition": True},
        "--tls-transition --tls-cert",
    ),
    "a move to TLS in the open": (
        {"cluster": REMOTE, "bind": "10.0.0.9", "auth_token": "t", "tls_transition": True, **TLS},
        "--insecure 10.0.0.9",
    ),
    "a voter without a certificate": (
        {"cluster": THREE, "node_id": "n1", "tls_ca": "ca"},
        "--tls-cert RINGRIFT_TLS_CA",
    ),
    "a voter that joins": (
        {"cluster": THREE, "node_id": "n1", "join_token": "j"},
        "--join-token-file --auth-token-file",
    ),
    "open voter without secret": (
        {"cluster": REMOTE, "node_id": "a", "bind": "10.0.0.1", "insecure": True},
        "--cluster-secret-file",
    ),
    "advertised wildcard": ({"cluster": THREE, "advertise": "0.0.0.0"}, "0.0.0.0 --advertise"),
    "advertised port said twice": (
        {"cluster": THREE, "advertise": "h:1", "advertise_port": 2},
        "advertise_port 1 2",
    ),
    "several voters on this host": ({"cluster": THREE}, "n1 n2 n3 --node-id"),
    "id twice": ({"cluster": "a=h1,a=h2"}, "a --cluster"),
    "address twice": ({"cluster": "a=h1,b=h1"}, "h1:8770"),
    "raft address twice": ({"cluster": "a=h:1/5,b=h:2/5"}, "h:5"),
    "no address": ({"cluster": "http://a:8770"}, "http://a:8770"),
    "port out of range": ({"cluster": "a:70000"}, "a:70000 65535"),
    "id missing before =": ({"cluster": "=a:1"}, "=a:1"),
    "IPv6 without an id": ({"cluster": "[::1]:8770"}, "[::1]:8770 id=host:port"),
}


@pytest.mark.parametrize("case", CONTRADICTIONS)
def test_a_contradiction_is_one_sentence_that_says_what_to_change(case: str) -> None:
    flags, expected = CONTRADICTIONS[case]
    with pytest.raises(SettingsError) as caught:
        decide(**flags)
    said = str(caught.value)
    assert mentions(said, expected)
    assert "\n" not in said


def test_an_even_number_of_voters_is_warned_about() -> None:
    (warning,) = decide(cluster="a=127.0.0.1:1,b=127.0.0.1:3", node_id="a").warnings
    assert mentions(warning, 2)
    assert decide(cluster=THREE, node_id="n1").warnings == ()


def test_the_identity_is_made_once_and_kept_in_the_data_directory(tmp_path: Path) -> None:
    flags = {"cluster": THREE, "port": 9031, "data_dir": tmp_path / "d"}
    (tmp_path / "d").mkdir()
    first = load_node_config(flags)
    store_node_id(tmp_path / "d", first.node_id)
    assert load_node_config(flags).node_id == first.node_id
    store_node_id(tmp_path / "d", "another")
    assert (tmp_path / "d" / "node-id").read_text().strip() == first.node_id
    with raises_with(SettingsError, first.node_id, "other"):
        load_node_config({**flags, "node_id": "other"})


def test_a_single_node_on_another_port_is_told_the_entry_that_keeps_its_data() -> None:
    stored_id = "127.0.0.1:9001"
    entry = f"{stored_id}=127.0.0.1:9011"
    with raises_with(SettingsError, entry):
        decide(cluster="127.0.0.1:9011", stored_id=stored_id)
    config = decide(cluster=entry, stored_id=stored_id)
    assert (config.node_id, config.role, config.port) == (stored_id, Role.VOTER, 9011)

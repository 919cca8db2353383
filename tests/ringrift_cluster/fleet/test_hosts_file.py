from __future__ import annotations

import re

import pytest
from msgspec import UNSET

from executors.text.files import InvalidTextError
from ringrift_cluster.fleet import hosts_file
from ringrift_cluster.fleet.hosts_file import InvalidHostsFile
from ringrift_cluster.fleet.inventory import has_ready_status, is_coordinator
from tests.support.messages import mentions, raises_with

FILE = """
p2p_voters: [cpu-1]
auto_sync: {enabled: yes}
hosts:
  cpu-1:
    ssh_host: 192.0.2.10
    ssh_user: root
    ssh_key: ~/.ssh/id_cluster
    venv_activate: source venv/bin/activate
    memory_gb: 16
    hetzner_id: 0012
    status: ready
    p2p_enabled: true
  vast:
    ssh_host: ssh7.provider.example
    ssh_port: 19528
    gpu: 8x RTX 4090
    gpu_vram_gb: 192
    note: no
    p2p_enabled: off
"""


def read(text: str, encoding: str = "utf-8") -> hosts_file.ParsedHostsFile:
    return hosts_file.parse_hosts_file(text.encode(encoding), "hosts.yaml")


def host(fields: str) -> hosts_file.ParsedHostsFile:
    return read(f"hosts:\n  a: {{{fields}}}\n")


def test_a_host_is_read_with_every_field_that_has_a_meaning_and_the_others_are_named():
    found = read(FILE)
    cpu, vast = found.machines["cpu-1"], found.machines["vast"]
    assert (cpu.address, cpu.user, cpu.key_file, cpu.memory_gb) == ("192.0.2.10", "root", "~/.ssh/id_cluster", 16)
    assert (cpu.provider, cpu.provider_id, cpu.takes_part, cpu.source) == ("hetzner", "0012", True, "hosts.yaml")
    assert (vast.port, vast.gpu, vast.gpu_memory_gb, vast.note, vast.takes_part) == (
        19528,
        "8x RTX 4090",
        192,
        "no",
        False,
    )
    assert found.understood["ssh_host"] == 2
    assert {name: count for name, (count, _) in found.ignored.items()} == {
        "venv_activate": 1,
        "p2p_voters": 1,
        "auto_sync": 1,
    }


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_the_encoding_of_a_windows_editor_changes_nothing(encoding):
    assert read(FILE.replace("\n", "\r\n"), encoding) == read(FILE)


def test_tabs_are_blanks_where_the_whole_file_has_them():
    assert read(FILE.replace("  ", "\t").replace(": ", ":\t")) == read(FILE)
    aligned = "hosts:\n  a:\n    ssh_host: \tx \t # ours\n    note:\tbad\tfan\t\n"
    assert read(aligned) == read("hosts:\n  a:\n    ssh_host: x # ours\n    note: bad fan\n")
    with raises_with(InvalidHostsFile, 3):
        read("hosts:\n  a:\n\tssh_host: x\n")


@pytest.mark.parametrize(
    ("fields", "address", "port"),
    [
        ("ssh_host: 2001:db8::1", "2001:db8::1", 22),
        ("ssh_host: '[2001:db8::1]:2222'", "2001:db8::1", 2222),
        ("ssh_host: 'root@host:2222'", "host", 2222),
        ("ssh_host: ssh -p 2222 root@host -L 8080:localhost:8080", "host", 2222),
        ("ssh_host: 10.0.0.1, ssh_port: 022", "10.0.0.1", 22),
        ("tailscale_ip: 198.51.100.7", "198.51.100.7", 22),
        ("tailscale_ip: '198.51.100.7:2222'", "198.51.100.7", 2222),
        ("ssh_host: 'x:2222', tailscale_ip: '198.51.100.7:2222'", "x", 2222),
        ("ssh_host: null", "", 22),
    ],
)
def test_addresses_are_read_as_people_write_them(fields, address, port):
    machine = host(fields).machines["a"]
    assert (machine.address, machine.port) == (address, port)


def test_what_a_provider_shows_says_user_port_key_and_jump_hosts():
    found = read("hosts:\n  a:\n    ssh_host: ubuntu@gpu-1.example.org:2200\n").machines["a"]
    assert (found.address, found.port, found.user, found.jump) == ("gpu-1.example.org", 2200, "ubuntu", UNSET)
    found = read("hosts:\n  a:\n    ssh_host: ssh root@10.0.0.1 -p 2200 -i ~/.ssh/id_rented -J me@door\n").machines["a"]
    assert (found.address, found.port, found.user) == ("10.0.0.1", 2200, "root")
    assert (found.key_file, found.jump) == ("~/.ssh/id_rented", "me@door")


@pytest.mark.parametrize("after", ["", " # in the rack", ":2200"])
def test_an_ipv6_address_in_brackets_needs_no_quotes(after):
    found = read(f"hosts:\n  a:\n    ssh_host: [2001:db8::1]{after}\n").machines["a"]
    assert (found.address, found.port) == ("2001:db8::1", 2200 if after == ":2200" else 22)


def test_names_and_fixed_words_are_known_in_any_case():
    found = read(
        "Hosts:\n  a: {SSH-Host: x, Role: “Coordinator”, Status: Ready.}\n  b: {status: Online, role: GPU selfplay}\n"
    )
    a, b = found.machines["a"], found.machines["b"]
    assert (a.address, is_coordinator(a), has_ready_status(a), is_coordinator(b), has_ready_status(b)) == (
        "x",
        True,
        True,
        False,
        True,
    )
    assert not [one for one in found.remarks if re.search("(?i)coordinator|ready|online", one)]


def test_a_fixed_word_that_is_not_known_is_named_with_its_line():
    said = read(
        "hosts:\n  a:\n    ssh_host: x\n    status: redy\n  b:\n    ssh_host: y\n    status: redy\n"
        "  c:\n    ssh_host: z\n    role: koordinator\n    status: retired\n"
    ).remarks
    about_status, about_role = said
    assert mentions(about_status, "4 status redy ready")
    assert mentions(about_role, "10 role koordinator coordinator")


def test_a_value_that_another_program_encrypted_leaves_out_its_host_alone():
    vault = "!vault |\n      $ANSIBLE_VAULT;1.1;AES256\n      6162\n"
    found = read(
        f"secret: {vault}hosts:\n  a:\n    ssh_host: x\n    ssh_user: {vault}"
        f"  b:\n    ssh_host: y\n    become_pass: {vault}  c: !include c.yaml\n"
    )
    assert list(found.machines) == ["b"]
    assert list(found.unreadable) == ["a", "c"]
    assert mentions(found.unreadable["a"], "7 ssh_user !vault")
    with pytest.raises(InvalidHostsFile, match="ansible-vault view"):
        read("$ANSIBLE_VAULT;1.1;AES256\n6162\n")


def test_a_host_can_take_over_the_fields_of_another_one():
    found = read("hosts:\n  a: &a {ssh_host: x, ssh_user: u}\n  b:\n    <<: *a\n    ssh_host: y\n")
    assert (found.machines["b"].address, found.machines["b"].user) == ("y", "u")


#: bad input, and the values that its error must name
BAD_FILES = [
    ("hosts:\n  a: {ssh_host: x}\n  b: {}\n  a: {ssh_host: y}\n", "a 2 4"),
    ("hosts:\n  a:\n    ssh_host: x\n    ssh_host: y\n", "ssh_host 3 4"),
    ("hosts:\n  gpu 1: {}\n  gpu-1: {}\n", "3 gpu-1"),
    ("hosts:\n  größe: {ssh_host: x}\n", "größe"),
    ("hosts:\n  a: x\n", "a 2"),
    ("hosts:\n  a: {ssh_port: many, ssh_host: x}\n", "ssh_port many"),
    ("hosts:\n  a: {ssh_port: 22.5, ssh_host: x}\n", "ssh_port 22.5"),
    ("hosts:\n  a: {ssh_host: [2001, 2]}\n", "ssh_host"),
    ("hosts:\n  a: {ssh_host: u@x, ssh_user: v}\n", "ssh_host u ssh_user v"),
    ("hosts:\n  a: {p2p_enabled: perhaps}\n", "p2p_enabled true false"),
    ("hosts:\n  a: {ssh_host: 'x\n", "3 1"),
    ("hosts:\n  a:\n    ssh_host: x\n    cpus: many\n", "4 cpus many"),
    ("hosts:\n  a: {ssh_host: x, SSH_HOST: y}\n", "ssh_host 2"),
    ("hosts:\n  a: {ssh_host: x, tailscale_ip: 'y:2222'}\n", "tailscale_ip 2222 ssh_host 22"),
    ("hosts:\n  a: {ssh_host: x 2222}\n", "2222 USER@ADDRESS:PORT"),
    ("hosts:\n  a:\n    ssh_host: [" + ":" * 100_000, "3 16"),
    ("```yaml\nhosts:\n", "1 Markdown"),
    ("machines: {}\n", "hosts"),
    ("", "hosts"),
]


@pytest.mark.parametrize(("text", "said"), BAD_FILES, ids=lambda text: text[:40])
def test_invalid_input_is_rejected_with_its_location(text, said):
    with pytest.raises(InvalidHostsFile) as refused:
        read(text)
    assert mentions(str(refused.value), said)


def test_a_file_in_a_code_page_is_refused_rather_than_guessed():
    with pytest.raises(InvalidTextError, match="UTF-8"):
        read("hosts:\n  a: {note: größe}\n", "cp1252")


def test_missing_users_and_addresses_are_remarked_and_no_fault():
    found = read("hosts:\n  gpu 1: {}\n  b:\n")
    assert found.machines["gpu-1"].user == ""
    renamed, first, second = found.remarks
    assert "gpu 1" in renamed
    assert mentions(renamed, "gpu-1")
    assert mentions(first, "gpu-1 ssh_host")
    assert mentions(second, "b ssh_host")


@pytest.mark.parametrize(("written", "cents"), [("0.35", 35), ("0,35", 35), ("$1.10", 110), ("0", 0), ("null", None)])
def test_a_price_is_read_as_people_write_it(written, cents):
    assert host(f"price_per_hour: '{written}'").machines["a"].cents == cents


def test_a_fraction_of_a_cent_is_exact():
    machine = host("price_per_hour: 0.0042").machines["a"]
    assert (machine.cents, machine.price_per_hour) == (None, "0.0042")


@pytest.mark.parametrize("written", ["-1", "cheap", "nan"])
def test_invalid_price_is_rejected_with_its_line_number(written):
    with raises_with(InvalidHostsFile, "3 price_per_hour", written):
        read(f"hosts:\n  a:\n    price_per_hour: '{written}'\n")

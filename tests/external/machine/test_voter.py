"""A single voter under the system unit of `fleet`, so that no other machine can replace lost data."""

from __future__ import annotations

import hashlib
import os

import pytest

from tests.external.containers.cluster import Cluster
from tests.external.machine.deployment import SYSTEM, assert_uninstalled, run_installation
from tests.external.machine.guest import Guest
from tests.external.machine.programs import SAVES_SLOWLY

pytestmark = pytest.mark.long("test-machine")


@pytest.fixture(scope="module")
def cluster(guest: Guest) -> Cluster:
    address = f"127.0.0.1:{guest.guest_port}"
    options = f"--cluster {SYSTEM.node_id}={address} --set bind=0.0.0.0"
    run_installation(guest, f"ringrift-node fleet create {SYSTEM.node_id}=root@guest {options}")
    saved = guest.workstation.home / ".config/ringrift"
    return Cluster(guest.workstation, address, saved / "certs/ca.crt", saved / "token")


def test_a_power_cut_loses_nothing_that_was_acknowledged(cluster: Cluster, guest: Guest) -> None:
    # Emulation is so slow that the kernel's periodic writeback would hide a missing sync.
    # An interval of 0 would wake the flusher at every first write, and an idle cgroup's files would be written at once.
    guest.root.run("sysctl vm.dirty_writeback_centisecs=360000; sync")
    node = cluster.get_node(SYSTEM.node_id)
    cluster.complete_job("before-cut", 'mkdir -p "$HOME/.cache"; [ "$HOME" = /root ]')
    jobs = cluster.wait_for_completion("before-cut")
    contents = [os.urandom(100_000) for _ in range(10)]
    files = {hashlib.sha256(content).hexdigest(): content for content in contents}
    guest.root.run("echo data > /root/unsynced")
    for digest, content in files.items():
        cluster.put(f"/artifacts/{digest}?kind=model&config=hex8_2p", content=content)
        cluster.put(f"/settings/template/{digest[:8]}", json={"value": {"argv": ["echo", digest]}})

    guest.cut_power()
    guest.power_on()
    # This loss proves that the cut has discarded the page cache.
    guest.root.run("test ! -s /root/unsynced")
    cluster.wait_for_restart(node)
    assert cluster.wait_for_completion("before-cut") == jobs
    for digest, content in files.items():
        assert cluster.request(f"/artifacts/{digest}").content == content
        assert cluster.get(f"/settings/template/{digest[:8]}")["value"]["argv"] == ["echo", digest]


def test_a_job_saves_at_a_reboot_and_resumes_afterwards(cluster: Cluster, guest: Guest) -> None:
    cluster.submit("reboot", SAVES_SLOWLY)
    cluster.wait_for_progress("reboot")
    guest.shut_down_for_reboot()
    guest.power_on()
    stopped, _ = cluster.wait_for_completion("reboot")
    assert stopped["error_class"] == "stopped"


def test_uninstall_leaves_no_unit_process_or_file(cluster: Cluster, guest: Guest) -> None:
    cluster.terminal.run("ringrift-node fleet stop --all")
    guest.close_guest_port()
    cluster.terminal.run(f"ringrift-node fleet uninstall {SYSTEM.node_id} --offline --purge")
    assert_uninstalled(guest, SYSTEM)

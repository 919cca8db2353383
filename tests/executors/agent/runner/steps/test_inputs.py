from __future__ import annotations

import hashlib
from dataclasses import replace
from pathlib import Path

from executors.storage.fetch import FetchTimeouts
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.peers import JoinPeer
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Template
from statemachine.types import Input, PeerFacts
from tests.executors.agents import GAMES, OPTIONS, build_python_template, run_agent_node, run_async_test
from tests.executors.holders import Holder
from tests.support.memory_cluster import MemoryCluster
from tests.support.node_failures import count_recorded_failures
from tests.support.waiting import wait_until_async


def known(cluster: MemoryCluster, data: bytes, address: str) -> str:
    """Register a file that is stored on another node."""
    digest = hashlib.sha256(data).hexdigest()
    if "n2" not in cluster.state.peers:
        cluster.apply_commands(JoinPeer("n2", 1, "boot-n2", "worker", address, PeerFacts()))
    cluster.apply_commands(RegisterArtifact(digest, len(data), "model", "hex8_2p", "n2"))
    return digest


COPY = """
import json, sys
paths = open(sys.argv[2]).read().split()
texts = [open(p).read() for p in [sys.argv[1], *paths]]
open("result.json", "w").write(json.dumps({"metrics": {"read": "|".join(texts)}}))
"""


def test_inputs_come_from_another_node_and_are_listed_for_the_program(tmp_path: Path) -> None:
    data = b"a model"
    holder = Holder(data)

    async def go() -> None:
        async with run_agent_node(tmp_path) as one:
            digest = known(one.cluster, data, holder.address)
            template = build_python_template(COPY)
            template = Template(argv=(*template.argv, "{net}", "{inputs:old/}"))
            one.cluster.change_setting("template/t", template)
            one.cluster.add_work(
                "w", "t", inputs=[Input("net", digest), Input("old/1", digest), Input("old/2", digest)]
            )
            one.cluster.place_work("w", "n1")
            await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
            assert one.cluster.work("w").metrics == {"read": "a model|a model|a model"}
            assert len(holder.ranges) == 1
            await wait_until_async(lambda: one.cluster.state.artifacts[digest].holders == ("n1", "n2"))

    try:
        run_async_test(go)
    finally:
        holder.close()


def test_a_corrupted_input_is_refused_before_anything_starts(tmp_path: Path) -> None:
    data = b"a model"
    holder = Holder(b"a modem")

    async def go() -> None:
        async with run_agent_node(tmp_path) as one:
            digest = known(one.cluster, data, holder.address)
            job = one.assign_job(build_python_template(GAMES), inputs=[Input("net", digest)])
            await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
            row = one.cluster.state.jobs[job.job]
            assert row.error_class == "infrastructure"
            assert digest in row.error
            assert len(holder.ranges) == 1
            assert one.agent.status().started == 0
            assert one.agent.resources.store.blobs.path(digest) is None

    try:
        run_async_test(go)
    finally:
        holder.close()


async def test_a_loopback_holder_of_another_machine_is_not_contacted_and_the_node_is_not_blamed(tmp_path: Path) -> None:
    holder = Holder(b"a model")
    options = replace(OPTIONS, fetch_timeouts=FetchTimeouts(unreachable_s=0.0, pause_s=0.0))
    try:
        async with run_agent_node(tmp_path, options=options) as one:
            one.cluster.apply_commands(JoinPeer("v", 1, "boot-v", "voter", "http://voter.invalid", PeerFacts()))
            digest = known(one.cluster, b"a model", holder.address)
            job = one.assign_job(build_python_template(GAMES), inputs=[Input("net", digest)])
            await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
            assert not holder.ranges
            assert holder.address not in one.cluster.state.jobs[job.job].error
            node = one.cluster.state.peers["n1"]
            assert not count_recorded_failures(node)
            assert not node.start_failures
    finally:
        holder.close()


async def test_an_input_name_cannot_lead_out_of_its_folder(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        digest = one.agent.resources.store.blobs.add(b"x")
        one.cluster.apply_commands(RegisterArtifact(digest, 1, "model", "hex8_2p", "n1"))
        job = one.assign_job(build_python_template(GAMES), inputs=[Input("a/../../../x", digest)])
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert "a/../../../x" in one.cluster.state.jobs[job.job].error

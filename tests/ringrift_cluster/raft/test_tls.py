"""Authentication of voters with mutual TLS."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.security.tls import NodeTlsContexts
from tests.ringrift_cluster.raft.loopback import SECRET, Loopback, encode_add_work
from tests.support.pki import Authority
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


class Certified(Loopback):
    """Voters that each have a certificate and no shared secret."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.authority = Authority(directory / "pki")
        self.tls = {name: NodeTlsContexts(self.authority.issue(name)) for name in self.voters}

    def config(self, name: str, *, secret: bytes | None = None) -> VoterConfig:
        tls = self.tls.get(name)
        if tls is None:
            return super().config(name, secret=None)
        return replace(
            super().config(name, secret=None), server_tls=tls.raft_server_context, client_tls=tls.raft_client_context
        )


@pytest.mark.smoke
async def test_certified_voters_need_no_other_secret(tmp_path: Path) -> None:
    async with Certified(tmp_path) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        assert (await leader.propose([encode_add_work("w1")])).index > 0
        await cluster.wait_for_other_voters()


def stranger(kind: str, cluster: Certified, tmp_path: Path) -> None:
    """Replace the certificate of voter c with an invalid one of the given kind."""
    authority = cluster.authority
    match kind:
        case "none at all":
            del cluster.tls["c"]
        case "a node's":
            cluster.tls["c"] = NodeTlsContexts(authority.files("c", authority.make("c", voter=False)))
        case "another voter's":
            cluster.tls["c"] = NodeTlsContexts(authority.files("c", authority.make("b")))
        case "another authority's":
            foreign = Authority(tmp_path / "foreign")
            files = foreign.issue("c")
            # Voter c trusts the cluster's CA, and its own CA so that it can start. The other voters must not trust c.
            foreign.ca.write_bytes(foreign.ca.read_bytes() + authority.ca.read_bytes())
            cluster.tls["c"] = NodeTlsContexts(files)


@pytest.mark.parametrize("kind", ["none at all", "a node's", "another voter's", "another authority's"])
async def test_voter_with_the_wrong_certificate_is_rejected(kind: str, tmp_path: Path) -> None:
    async with Certified(tmp_path) as cluster:
        stranger(kind, cluster, tmp_path)
        await cluster.start()
        leader = await cluster.leader()
        assert (await leader.propose([encode_add_work("w1")])).index > 0
        # The voter with the lower ID dials, so a and b dial c.
        refusals = cluster.running["a"].counters.refusals
        if kind in ("a node's", "another voter's"):
            await wait_until_async(lambda: refusals["wrong_certificate"] > 2, "c to be refused for its certificate")
        await wait_until_async(lambda: leader.status().voters_heard.count("c") == 0, "nobody to hear c")
        assert cluster.running["c"].status().leader_id is None
        assert not cluster.running["c"].status().ready


async def test_a_new_certificate_counts_for_new_links_and_the_old_ones_stay_up(tmp_path: Path) -> None:
    async with Certified(tmp_path) as cluster:
        await cluster.start()
        await cluster.wait_for_other_voters()
        # Replication does not need the link between the two voters that do not lead, so that link can open later.
        await wait_until_async(
            lambda: all(voter.counters.connections >= 2 for voter in cluster.running.values()), "all links to open"
        )
        connections = {name: voter.counters.connections for name, voter in cluster.running.items()}
        cluster.authority.issue("a")
        cluster.tls["a"].refresh()
        leader = await cluster.leader()
        await leader.propose([encode_add_work("w1")])
        assert {name: voter.counters.connections for name, voter in cluster.running.items()} == connections
        await cluster.stop("b")
        await cluster.start("b")
        await wait_until_async(lambda: cluster.running["b"].status().ready, "b to be back under a's new certificate")
        # The voter ignores a certificate that its peers would reject, and keeps its current certificate.
        assert not cluster.tls["a"].warning_message
        refused = cluster.authority.files("a", cluster.authority.make("a", voter=False))
        cluster.tls["a"].refresh()
        assert str(refused.cert) in cluster.tls["a"].warning_message
        await cluster.stop("b")
        await cluster.start("b")
        await wait_until_async(
            lambda: cluster.running["b"].status().ready, "b to be back under the certificate that a kept"
        )
        assert cluster.running["b"].counters.refusals["wrong_certificate"] == 0


async def test_the_links_of_a_voter_whose_certificate_is_revoked_end_until_it_has_a_new_one(tmp_path: Path) -> None:
    async with Certified(tmp_path) as cluster:
        await cluster.start()
        await cluster.wait_for_other_voters()
        cluster.authority.revoke("c")
        # The revoked voter may never receive the revocation list, so only its peers get the list.
        for name in "ab":
            cluster.tls[name].refresh()
        links = {name: voter._thread._transport._links for name, voter in cluster.running.items()}
        await wait_until_async(lambda: not links["c"], "c to stand alone")
        await wait_until_async(
            lambda: cluster.running["a"].counters.refusals["tls"] > 2, "c to be refused, and counted"
        )
        assert not links["c"]
        assert (await (await cluster.leader()).propose([encode_add_work("w1")])).index > 0
        cluster.authority.issue("c")
        cluster.tls["c"].refresh()
        await wait_until_async(lambda: len(links["c"]) == 2, "c to be back under its new certificate")
        await wait_until_async(lambda: cluster.running["c"].status().ready, "c to have caught up")
        assert cluster.halted == {}


class Moving(Certified):
    """Voters that start with a shared secret and migrate to certificates one at a time."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.stage = dict.fromkeys(self.voters, "plain")

    def config(self, name: str, *, secret: bytes | None = SECRET) -> VoterConfig:
        tls, stage = self.tls[name], self.stage[name]
        plain = replace(Loopback.config(self, name, secret=secret), allow_plaintext=stage == "both")
        if stage == "plain":
            return plain
        return replace(plain, server_tls=tls.raft_server_context, client_tls=tls.raft_client_context)

    def sealed(self) -> dict[str, set[bool]]:
        """Return whether each voter's connections use TLS."""
        return {
            name: {
                link.writer.get_extra_info("ssl_object") is not None
                for link in voter._thread._transport._links.values()
            }
            for name, voter in self.running.items()
        }


async def test_a_voter_without_tls_is_dialled_without_it_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for pause in ("RETRY_MIN_S", "RETRY_MAX_S", "SECOND_DIALER_DELAY_S"):
        monkeypatch.setattr(f"ringrift_cluster.raft.transport.{pause}", 3_600)
    async with Moving(tmp_path) as cluster:
        cluster.stage["a"] = "both"
        await cluster.start("b", "a")
        await wait_until_async(lambda: cluster.sealed() == {"a": {False}, "b": {False}}, "a link without TLS")


async def test_voters_move_to_tls_one_after_the_other_and_commit_all_the_while(tmp_path: Path) -> None:
    async with Moving(tmp_path) as cluster:
        await cluster.start()
        count = 0
        for stage in ("both", "tls"):
            for name in "cab":
                await cluster.wait_for_other_voters()
                await cluster.stop(name)
                cluster.stage[name] = stage
                assert (await (await cluster.leader()).propose([encode_add_work(f"w{count}")])).index > 0
                count += 1
                await cluster.start(name)
                await wait_until_async(lambda name=name: cluster.running[name].status().ready, f"{name} to be back")
                if (stage, name) == ("both", "c"):
                    assert cluster.sealed() == {"a": {False}, "b": {False}, "c": {False}}
            if stage == "both":
                # A connection uses TLS whenever both ends support it.
                await wait_until_async(lambda: cluster.sealed()["b"] == {True}, "the links of b to be under TLS")
        await cluster.wait_for_other_voters()
        assert cluster.sealed() == {"a": {True}, "b": {True}, "c": {True}}
        refusals = cluster.running["c"].counters.refusals
        before = refusals["tls"]
        cluster.stage["a"] = "plain"
        await cluster.stop("a")
        await cluster.start("a")
        await wait_until_async(lambda: refusals["tls"] > before, "a voter without TLS to be refused from now on")
        assert cluster.halted == {}

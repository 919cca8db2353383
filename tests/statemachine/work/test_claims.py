"""Claims: external workers get the best-ranked items, and each item is claimed only once."""

from __future__ import annotations

from statemachine.commands.cluster import PauseCluster
from statemachine.commands.jobs import RenewJobs
from statemachine.commands.peers import DrainPeer
from statemachine.errors import Code
from statemachine.schema.jobs import Actual
from statemachine.types import Input, JobProgress, Needs
from statemachine.work.assignment import MAX_TRACKED_WORKERS, WORKER_ACTIVE_MS, has_active_external_worker
from tests.support.state_machine import (
    add_claimable_work,
    add_work,
    claim_work,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
)


def claims(cluster, *names, **more):
    """Work ids that one claim of up to ten items gets."""
    return [job["work"] for job in cluster.apply_steps(claim_work(*names, limit=10, **more))]


def test_a_claim_answers_with_all_that_a_worker_needs():
    model = Input("model", digest_of("m"))
    cluster = given(add_work("w1", params={"seed": "7"}, inputs=(model,), timeout_ms=9_000), claim_work("c1"))
    assert cluster.then_done() == [
        {
            "job": "w1.1",
            "fence": 1,
            "work": "w1",
            "work_type": "selfplay",
            "config": "square8_2p",
            "params": {"seed": "7"},
            "inputs": {"model": digest_of("m")},
            "attempt": 1,
            "lease_ms": 300_000,
            "timeout_ms": 9_000,
        }
    ]
    assert cluster.status("w1") == "claimed"


def test_the_best_priority_goes_first_and_among_equals_the_oldest():
    cluster = given(add_work("old"), add_work("new"), add_work("urgent", priority=90), add_work("late", priority=10))
    assert claims(cluster, "c1") == ["urgent", "old", "new", "late"]


def test_a_claim_takes_up_to_its_limit_over_all_types_and_configs():
    cluster = given(
        add_work("a"), add_work("b", "evaluation", priority=60), add_work("c", config="hex8_3p", priority=70)
    )
    assert len(cluster.apply_steps(claim_work("c1", limit=2))) == 2
    assert (cluster.status("c"), cluster.status("b"), cluster.status("a")) == ("claimed", "claimed", "pending")


def test_a_claim_may_ask_for_types_and_configs():
    cluster = given(add_work("a"), add_work("b", "evaluation"), add_work("c", config="hex8_3p"))
    assert claims(cluster, "c1", work_types=("evaluation", "export")) == ["b"]
    assert claims(cluster, "c2", configs=("hex8_3p",)) == ["c"]
    assert claims(cluster, "c3", work_types=("selfplay",), configs=("square8_2p",)) == ["a"]


def test_a_worker_takes_no_item_that_is_for_other_nodes_or_for_labels_it_has_not():
    items = (
        add_work("for-b", needs=Needs(peers=("b",))),
        add_work("for-hosts", needs=Needs(labels=("ssh",))),
        add_work("by-template", template="run"),
        add_work("for-all", needs=Needs(cpu_slots=64)),
    )
    labelled = define_template(needs=Needs(labels=("ssh",)))
    assert claims(given(labelled, *items), "c1", peer="worker") == ["for-all"]
    assert claims(given(labelled, join_node("n"), *items), "c1", peer="n") == ["for-all"]
    cluster = given(labelled, join_node("b"), join_node("h", labels=("ssh", "fast")), *items)
    assert claims(cluster, "c1", peer="h") == ["for-hosts", "by-template", "for-all"]
    assert claims(cluster, "c2", peer="b") == ["for-b"]


def test_a_claim_with_nothing_to_give_is_empty_and_may_succeed_later():
    cluster = given()
    assert claims(cluster, "c1") == []
    cluster.apply_steps(add_work("w1"))
    assert claims(cluster, "c1") == ["w1"]


def test_a_repeated_claim_answers_with_the_same_jobs_and_takes_no_more():
    cluster = given(add_work("w1"), add_work("w2"), add_work("w3"))
    first = cluster.apply_steps(claim_work("c1", limit=2))
    assert cluster.apply_steps(claim_work("c1", limit=2)) == first
    assert cluster.status("w3") == "pending"


def test_two_workers_that_chose_one_claim_id_never_share_a_job():
    cluster = given(add_work("w1"), add_work("w2"), claim_work("c1", "left"))
    cluster.assert_refused(claim_work("c1", "right"), Code.CONFLICT, "'c1'", "'left'")


def test_items_that_wait_for_their_backoff_do_not_hide_the_ready_ones_behind_them():
    cluster = given(*(add_work(f"w{n}", priority=90) for n in range(5)), add_work("ready", priority=10))
    for n in range(5):
        cluster.apply_steps(claim_work(f"c{n}"), fail_job(f"w{n}"))
    assert claims(cluster, "c9") == ["ready"]


def test_a_long_queue_of_one_config_does_not_starve_the_workers_of_another():
    cluster = given(*(add_work(f"a{n}", priority=90) for n in range(600)), add_work("b", config="hex8_3p", priority=1))
    assert claims(cluster, "c1", configs=("hex8_3p",)) == ["b"]


def test_items_with_open_dependencies_are_passed_over():
    cluster = given(add_work("first"), add_work("second", depends_on=("first",), priority=90))
    assert claims(cluster, "c1") == ["first"]
    cluster.apply_steps(complete_job("first"))
    assert claims(cluster, "c2") == ["second"]


def test_one_claim_does_not_take_two_trainings_of_a_config():
    cluster = given(add_work("t1", "training"), add_work("t2", "training"), add_work("t3", "training", "hex8_3p"))
    assert claims(cluster, "c1") == ["t1", "t3"]
    assert claims(cluster, "c2") == []


def test_nothing_is_claimed_while_the_cluster_is_paused_but_repeats_are_answered():
    cluster = given(add_work("w1"), add_work("w2"), claim_work("c1"), PauseCluster(True))
    cluster.assert_refused(claim_work("c2"), Code.PAUSED)
    assert claims(cluster, "c1") == ["w1"]


def test_a_draining_node_claims_nothing():
    cluster = given(join_node("a"), add_work("w1"), DrainPeer("a", True))
    cluster.assert_refused(claim_work("c1", "a"), Code.INELIGIBLE, "'a'")


def test_a_claimed_job_lives_by_its_own_renewals_and_not_by_heartbeats():
    cluster = given(join_node("a"), add_work("w1"), claim_work("c1", "a"))
    cluster.advance_time(302_000, beating=("a",))
    assert cluster.status("w1") == "pending"
    assert cluster.state.jobs["w1.1"].actual is Actual.LOST


def test_a_worker_that_only_renews_keeps_its_job_and_has_started_it():
    cluster = given(add_work("w1"), claim_work("c1"))
    renewal = RenewJobs((JobProgress("w1.1", 1, {"games": 3}, {"games": 50}),))
    for _ in range(10):
        assert cluster.apply_steps(renewal) == {"over": [], "stop": []}
        cluster.advance_time(100_000)
    assert cluster.status("w1") == "running"
    assert cluster.state.work["w1"].attempts == 1
    assert cluster.job("w1").counts == {"games": 3}


def test_items_are_taken_by_workers_while_one_has_asked_for_them_lately():
    cluster = given(add_claimable_work("w1"))
    cluster.apply_steps(claim_work("c1", "asks-for-all"), claim_work("c2", "asks-for-games", work_types=("games",)))
    assert has_active_external_worker(cluster.state, "games", "hex8_2p")
    assert has_active_external_worker(cluster.state, "export", "hex8_2p")
    for _ in range(4):
        job = cluster.job("w1")
        cluster.advance_time(WORKER_ACTIVE_MS // 3).apply_steps(RenewJobs((JobProgress(job.job, job.fence),)))
    assert has_active_external_worker(cluster.state, "export", "hex8_2p"), "one works on what it got"
    cluster.apply_steps(complete_job("w1"))
    assert not has_active_external_worker(cluster.state, "export", "hex8_2p")


def test_a_claim_during_the_search_for_active_workers_does_not_fail_the_search():
    cluster = given(claim_work("c1", "first"), claim_work("c2", "second")).advance_time(WORKER_ACTIVE_MS + 1)

    class JobsThatChangeDuringLookups(dict):
        def __contains__(self, worker):
            cluster.apply_steps(claim_work(f"claim-{worker}", f"after-{worker}"))
            return False

    cluster.state.index.live_jobs = JobsThatChangeDuringLookups()
    assert not has_active_external_worker(cluster.state, "export", "hex8_2p")


def test_the_workers_that_asked_last_are_remembered():
    cluster = given(*(claim_work(f"c{n}", f"worker-{n}") for n in range(MAX_TRACKED_WORKERS + 1)))
    assert len(cluster.state.latest_claims) == MAX_TRACKED_WORKERS
    assert "worker-0" not in cluster.state.latest_claims

"""State queries: job assignments, the reasons why work waits, and data for display."""

from __future__ import annotations

import pytest

from statemachine import queries
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.work import CancelWork
from statemachine.queries import cluster_overview, dump_tables, node_job_assignments, pending_work_items
from statemachine.types import Input
from statemachine.work import availability
from statemachine.work.window import select_training_window
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    claim_work,
    complete_job,
    define_template,
    digest_of,
    games_file,
    given,
    join_node,
    start_job,
    train_candidate,
)

X = digest_of("x")

# --- assignments ------------------------------------------------------------------------------------


def test_an_agent_is_told_all_it_needs_to_run_its_jobs():
    cluster = given(define_template(), join_node("a"), join_node("b"), RegisterArtifact(X, 500, "model", CONFIG, "b"))
    cluster.apply_steps(add_work("w1", template="run", inputs=(Input("model", X),)), assign_work("w1", "a"))
    (told,) = node_job_assignments(cluster.state, "a")
    assert (told.job.job, told.work.work, told.lease_end_ms) == ("w1.1", "w1", 301_000)
    assert told.template is not None
    assert told.template.argv == ("true",)
    (model,) = told.inputs
    assert (model.name, model.digest, model.size_bytes, model.holders) == ("model", X, 500, (("b", "http://b:8770"),))
    assert node_job_assignments(cluster.state, "b") == []


def test_jobs_that_should_stop_are_told_too_and_claimed_or_ended_ones_are_not():
    cluster = given(join_node("a"), *(add_work(f"w{n}") for n in range(4)))
    cluster.apply_steps(assign_work("w0", "a"), assign_work("w1", "a"), assign_work("w2", "a"), claim_work("c1", "a"))
    cluster.apply_steps(CancelWork("w0"), complete_job("w2"))
    assert [(a.job.job, a.job.desired) for a in node_job_assignments(cluster.state, "a")] == [
        ("w0.1", "stop"),
        ("w1.1", "run"),
    ]


def test_a_lease_ends_later_with_each_heartbeat():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a")).advance_time(10_000, beating=("a",))
    assert node_job_assignments(cluster.state, "a")[0].lease_end_ms == 311_000


def test_only_peers_that_may_answer_are_named_as_holders_the_living_first():
    cluster = (
        given(join_node("d"))
        .advance_time(150_000)
        .when(join_node("s"))
        .advance_time(50_000)
        .when(join_node("b"), join_node("a"))
    )
    cluster.apply_steps(RegisterArtifact(X, 1, "games", CONFIG, "nobody"))
    cluster.apply_steps(*(AddHolder(X, name) for name in "dsba"))
    holders = availability.reachable_holders(cluster.state, cluster.state.artifacts[X])
    assert [name for name, _ in holders] == ["a", "b", "s"]
    assert availability.reachable_holders(cluster.state, None) == ()
    assert queries.resolve_input(cluster.state, "x", digest_of("unknown")).size_bytes == 0


# --- pages ------------------------------------------------------------------------------------------


def test_the_status_page_reads_counters():
    items = (*(add_work(f"w{n}") for n in range(5)), add_work("waits", "export"))
    cluster = given(join_node("a"), join_node("b"), *train_candidate("m"), *items)
    cluster.apply_steps(
        assign_work("w0", "a"),
        start_job("w0"),
        claim_work("c1"),
        claim_work("c2"),
        complete_job("w1"),
        CancelWork("w3"),
    )
    view = cluster_overview(cluster.state)
    assert (view.peers_total, view.peers_by_status) == (2, {"alive": 2, "suspect": 0, "dead": 0})
    assert view.work_by_status["completed"] == 2
    assert view.work_by_type == {"selfplay": {"pending": 1, "claimed": 1, "running": 1}, "export": {"pending": 1}}
    assert view.live_jobs_by_type == {"selfplay": 2}
    assert view.totals[CONFIG].games == 10
    assert (view.artifacts, view.models, view.matches, view.champions) == (1, 1, 0, {})


def test_pending_items_are_listed_best_first_over_types_and_configs():
    cluster = given(
        add_work("a"), add_work("b", "export", priority=60), add_work("c", config="hex8_3p", priority=70), add_work("d")
    )
    assert [w.work for w in pending_work_items(cluster.state)] == ["c", "b", "a", "d"]
    assert [w.work for w in pending_work_items(cluster.state, limit=2)] == ["c", "b"]
    assert [w.work for w in pending_work_items(cluster.state, "selfplay")] == ["c", "a", "d"]
    assert pending_work_items(cluster.state, "training") == []


def test_the_window_is_the_newest_files_with_enough_games_oldest_first():
    cluster = given()
    for n in range(5):
        cluster.apply_steps(
            add_work(f"w{n}"), claim_work(f"c{n}"), complete_job(f"w{n}", outputs=(games_file(f"s{n}", 10),))
        )
    names = {digest_of(f"s{n}"): n for n in range(5)}
    assert [names[a.digest] for a in select_training_window(cluster.state, CONFIG, 25)] == [2, 3, 4]
    assert [names[a.digest] for a in select_training_window(cluster.state, CONFIG, 10_000)] == [0, 1, 2, 3, 4]
    assert select_training_window(cluster.state, "hex8_3p", 10) == []
    assert select_training_window(cluster.state, CONFIG, 25, only_available=True) == [], (
        "their holder is no node that is available"
    )
    cluster.apply_steps(join_node("a"), *(AddHolder(digest_of(f"s{n}"), "a") for n in (0, 2, 4)))
    assert [names[a.digest] for a in select_training_window(cluster.state, CONFIG, 15, only_available=True)] == [2, 4]


def test_models_are_found_by_their_config():
    cluster = given(*train_candidate("m"), *train_candidate("n"), *train_candidate("h", "hex8_3p"))
    state = cluster.state
    assert queries.candidate_digests(state, CONFIG) == [digest_of("m"), digest_of("n")]
    assert not queries.is_model_available(state, digest_of("m")), "nobody who is there has one"
    cluster.apply_steps(join_node("a"), AddHolder(digest_of("m"), "a"))
    assert queries.is_model_available(state, digest_of("m"))
    cluster.apply_steps(AddHolder(digest_of("n"), "a"))
    assert queries.is_model_available(state, digest_of("n"))
    assert (queries.is_model_available(state, "none"), queries.champion_digest(state, CONFIG)) == (False, "")
    assert queries.candidate_digests(state, "none") == []


def test_a_dump_is_plain_data_of_every_table_or_of_one():
    cluster = given(add_work("w1"))
    everything = dump_tables(cluster.state)
    assert list(everything) == list(cluster.state.tables)
    assert everything["work"]["w1"]["spec"]["work_type"] == "selfplay"
    assert list(dump_tables(cluster.state, "work")) == ["work"]
    with pytest.raises(KeyError):
        dump_tables(cluster.state, "wrok")


def test_the_templates_are_found_by_their_names() -> None:
    cluster = given(define_template("play"), define_template("train"))
    assert set(cluster.state.templates()) == {"play", "train"}

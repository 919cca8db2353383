"""Model provenance: the data recorded about each training job, and its size."""

from __future__ import annotations

import msgspec
import pytest

from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.work import AddWork2
from statemachine.feature_levels import MODEL_LINEAGE, SUPPORTED_FEATURE_LEVEL
from statemachine.models import lineage
from statemachine.schema.models import Source
from statemachine.settings import Retention
from statemachine.settings.projects import COMMIT, ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Input, Output, Take
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    build_game_inputs,
    change_setting,
    complete_job,
    define_project,
    digest_of,
    given,
    join_node,
    model_file,
    play_games,
    produce_models,
    start_job,
    train_candidate,
)

OLD, NEW = (ProjectVersion(digit * 64, commit=digit * 40, clean=digit == "a") for digit in "ab")

OTHER = ProjectVersion("c" * 64)


def learns(name, *games, init="", **told):
    """Steps that train a model on files."""
    inputs = (*build_game_inputs(*games), *((Input("init", digest_of(init)),) if init else ()))
    return produce_models(add_work(f"train-{name}", "training", inputs=inputs, params={"steps": "9"}), name, **told)


def fleet(level=SUPPORTED_FEATURE_LEVEL, **template):
    cluster = given(join_node("a", slots=9), level=level)
    return cluster.when(change_setting(f"template/{TEMPLATE}", Template(("run",), **template)))


def test_a_model_knows_the_code_the_parameters_the_games_and_the_machine_that_made_it():
    cluster = fleet(project="othello", defaults={"steps": "5", "rate": "0.1"})
    cluster.apply_steps(change_setting("project/another", ProjectVersions((OTHER,), selected=OTHER.digest)))
    cluster.apply_steps(define_project(OLD, NEW), *train_candidate("first"), *play_games("g1", 10, "first"))
    cluster.apply_steps(define_project(NEW, OLD), *play_games("g2", 30, "first"))
    cluster.advance_time(6_000).apply_steps(*play_games("g3", 5), *learns("second", "g1", "g2", "g3", init="first"))
    row = cluster.state.derivations[digest_of("second")]
    assert (row.template, row.params) == (TEMPLATE, {"steps": "9", "rate": "0.1"})
    assert (row.version, row.commit) == (NEW.digest, f"{NEW.commit}-dirty")
    assert (row.node, row.device) == ("a", "cpu")
    window = row.window
    assert (window.files, window.games, window.newest_ms - window.oldest_ms) == (3, 45, 6_000)
    assert window.models == (Source(digest_of("first"), 40), Source("", 5))
    assert window.versions == (Source(NEW.digest, 35, f"{NEW.commit}-dirty"), Source(OLD.digest, 10, OLD.commit))


def test_a_model_knows_the_build_of_torch_that_its_job_has_reported():
    cluster = fleet()
    cluster.apply_steps(*play_games("g", 10), *learns("m", "g", torch="2.14.1+cu126"), *learns("other", "g"))
    derivations = cluster.copy_via_snapshot().state.derivations
    assert derivations[digest_of("m")].torch == "2.14.1+cu126"
    assert derivations[digest_of("other")].torch is msgspec.UNSET


def test_it_is_kept_when_the_item_and_its_jobs_are_deleted():
    cluster = fleet()
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)), *play_games("g", 10), *learns("m", "g"))
    before = lineage.get_model_lineage(cluster.state, digest_of("m"))
    cluster.advance_time(120_000)
    assert not cluster.state.work
    assert lineage.get_model_lineage(cluster.copy_via_snapshot().state, digest_of("m")) == before


def test_games_are_followed_through_the_steps_before_a_training_and_so_is_their_machine_time():
    cluster = fleet()
    cluster.apply_steps(*play_games("g", 10), RegisterArtifact(digest_of("openings"), 5, "book", CONFIG, "a"))
    inputs = (Input("book", digest_of("openings")), *build_game_inputs("g"))
    cluster.apply_steps(add_work("export", "export", inputs=inputs))
    cluster.apply_steps(assign_work("export", "a"), start_job("export"))
    cluster.advance_time(4_000, beating=("a",))
    data = Output("data.npz", digest_of("data"), 5, "data")
    cluster.apply_steps(complete_job("export", counts={}, outputs=(data,)))
    cluster.apply_steps(
        AddWork2("t", "training", CONFIG, template=TEMPLATE, depends_on=("export",), takes=(Take("data", "export"),))
    )
    cluster.apply_steps(assign_work("t", "a"), complete_job("t", counts={}, outputs=(model_file("m"),)))
    row = cluster.state.derivations[digest_of("m")]
    assert row.window.games == 10
    assert row.cost.machine_ms == 4_000


def test_a_window_of_many_files_models_and_versions_takes_little_room():
    cluster = fleet()
    many = 3 * lineage.MAX_SOURCES
    for n in range(many):
        cluster.apply_steps(
            *train_candidate(f"m{n}"), *play_games(f"g{n}", n + 1, f"m{n}", metrics={COMMIT: f"{n:040x}"})
        )
    cluster.apply_steps(*learns("last", *(f"g{n}" for n in range(many)), metrics={"note": "x"}))
    row = cluster.state.derivations[digest_of("last")]
    assert (row.window.files, row.window.games) == (many, sum(range(many + 1)))
    for sources in (row.window.models, row.window.versions):
        assert len(sources) == lineage.MAX_SOURCES + 1
        assert sum(source.games for source in sources) == row.window.games
        assert sources[-1].name == lineage.OTHERS
    assert len(msgspec.msgpack.encode(row)) < 8_000


def test_files_of_a_node_have_the_commit_that_was_checked_out_there():
    cluster = fleet()
    cluster.apply_steps(
        *play_games("g1", 10, metrics={COMMIT: "c" * 40}), *play_games("g2", 5, metrics={COMMIT: "d" * 40 + "-dirty"})
    )
    cluster.apply_steps(*learns("m", "g1", "g2", metrics={COMMIT: "e" * 40}))
    row = cluster.state.derivations[digest_of("m")]
    assert (row.version, row.commit) == ("e" * 40, "e" * 40)
    assert [(one.name, one.commit) for one in row.window.versions] == [(v, v) for v in ("c" * 40, "d" * 40 + "-dirty")]


def test_programs_that_come_with_a_node_are_those_of_its_release():
    cluster = given(join_node("a", release="0.3.0"))
    argv = ("{python}", "-m", "executors.workloads.training")
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(argv)), *play_games("g", 10), *learns("m", "g"))
    row = cluster.state.derivations[digest_of("m")]
    assert row.version == row.window.versions[0].name == "release 0.3.0"


def test_an_older_level_stores_no_lineage_but_reports_existing_records():
    cluster = fleet(level=MODEL_LINEAGE - 1)
    cluster.apply_steps(*play_games("g", 10, metrics={COMMIT: "c" * 40}), *learns("m", "g"))
    assert not cluster.state.derivations
    assert cluster.state.artifacts[digest_of("g")].version is msgspec.UNSET
    assert lineage.get_model_lineage(cluster.state, digest_of("m")).window.games == 10


@pytest.mark.parametrize("again", [False, True])
def test_nothing_is_said_of_a_model_from_elsewhere_or_of_another_item_with_the_same_id(again):
    cluster = fleet(level=MODEL_LINEAGE - 1)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)), *learns("m"))
    cluster.advance_time(120_000, beating=("a",))
    if again:
        cluster.apply_steps(add_work("train-m", "training"), assign_work("train-m", "a"))
    cluster.apply_steps(RegisterArtifact(digest_of("brought"), 5, "model", CONFIG, "a"))
    assert lineage.get_model_lineage(cluster.state, digest_of("m")) is None
    assert lineage.get_model_lineage(cluster.state, digest_of("brought")) is None


def test_a_pending_item_with_the_id_of_a_deleted_training_item_is_not_its_producer():
    cluster = fleet(level=MODEL_LINEAGE - 1)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)), *learns("m"))
    cluster.advance_time(120_000, beating=("a",))
    cluster.apply_steps(add_work("train-m", "training"))
    assert lineage.get_model_lineage(cluster.state, digest_of("m")) is None


def test_a_step_with_several_outputs_adds_its_machine_time_once():
    cluster = fleet()
    cluster.apply_steps(*play_games("g", 10), add_work("export", "export", inputs=build_game_inputs("g")))
    cluster.apply_steps(assign_work("export", "a"), start_job("export"))
    cluster.advance_time(4_000, beating=("a",))
    outputs = tuple(Output(f"{name}.npz", digest_of(name), 5, "data") for name in ("train", "validation"))
    cluster.apply_steps(complete_job("export", counts={}, outputs=outputs))
    inputs = (Input("train", digest_of("train")), Input("validation", digest_of("validation")))
    cluster.apply_steps(*produce_models(add_work("t", "training", inputs=inputs), "m"))
    lineage_record = cluster.state.derivations[digest_of("m")]
    assert (lineage_record.window.games, lineage_record.cost.machine_ms) == (10, 4_000)

"""`ringrift-node losses` against a server whose node has trained."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from executors.tracking.reader import LossFileReader
from executors.tracking.tensorboard import ScalarPoint, encode_points
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client, session
from statemachine.commands.jobs import LossFile
from statemachine.commands.peers import LeavePeer
from statemachine.settings import Retention
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions
from tests.support.state_machine import (
    add_work,
    change_setting,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
    run_work,
)
from tests.support.training_jobs import LOSS_FILE, LOSS_FILE_CONTENTS, add_losses, start_training_job, training_work_id

CONFIG = "hex8_2p"


def test_losses_are_told_and_written_for_tensorboard(tmp_path: Path) -> None:
    voter = FakeVoter("a", tmp_path)
    voter.commit_commands(start_training_job(voter.commit_commands, CONFIG, 1, "a"))
    start_training_job(voter.commit_commands, CONFIG, 2, "a")
    services = build_services(voter, {"a": "http://127.0.0.1:1"})
    told = [
        ScalarPoint(0, 1e9, {"policy_loss": 2.5, "value_loss": 1.0, "=1+loss": -0.5, "lr": 1.25e-7}),
        ScalarPoint(9, 1e9 + 60, {"policy_loss": float("nan")}),
        ScalarPoint(0, 1e9 + 60, {}, omitted="grad/17"),
    ]
    add_losses(services.files.logs.data_dir, CONFIG, 2, told)
    with serve_app(create_app(services)) as url:

        def losses(*words: str, code: int = 0) -> str:
            done = CliRunner().invoke(app, ["losses", *words], env={"RINGRIFT_API": url, "COLUMNS": "200"})
            assert done.exit_code == code, done.output
            return done.output

        said = losses(CONFIG)
        assert mentions(said, "g1 g2 policy_loss 2.5 nan value_loss =1+loss lr 1.25e-07 grad/17")
        (run,) = json.loads(losses(CONFIG, "--last", "1", "--json"))
        assert (run["run"], run["scalars"], "lr" in run["losses"]) == ("g2", {"lr": [1.25e-7, 1.25e-7]}, False)
        table = losses(CONFIG, "--csv")
        rows = [line.split(",") for line in table.splitlines() if line.startswith("g2,")]
        assert {(row[2], row[3], row[5]) for row in rows} == {
            ("policy_loss", "0", "2.5"),
            ("policy_loss", "9", "nan"),
            ("value_loss", "0", "1.0"),
            ("lr", "0", "1.25e-07"),
            ("'=1+loss", "0", "-0.5"),
        }
        losses(CONFIG, "--out", str(tmp_path / "losses.csv"))
        assert (tmp_path / "losses.csv").read_text() in table
        assert "2 of 2" in losses(CONFIG, "--out", str(tmp_path))
        (default_file := tmp_path / f"{CONFIG}-losses.csv").write_text("mine")
        losses(CONFIG, "--out", str(tmp_path), code=2)
        assert default_file.read_text() == "mine"
        losses(CONFIG, "--csv", "--json", code=2)
        out = tmp_path / "board" / "losses"
        for _ in range(2):
            assert f"tensorboard --logdir {out}" in losses(CONFIG, "--tensorboard", str(out))
        (tmp_path / "file").touch()
        assert str(tmp_path / "file") in losses(CONFIG, "--tensorboard", str(tmp_path / "file"), code=2)
        assert "square8_2p" in losses("square8_2p", code=5)
    assert [path.relative_to(out).parts[:2] for path in out.rglob("*tfevents*")] == [(CONFIG, "g2")]
    found = LossFileReader(out.parent).read_points(CONFIG, training_work_id(CONFIG, 2))
    assert [(point.step, point.at_s, len(point.values)) for point in found] == [(0, 1e9, 4), (9, 1e9 + 60, 1)]


def test_a_dead_node_costs_no_wait_and_a_model_keeps_its_curves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "Wait", lambda seconds: pytest.fail("the command waits"))
    cluster = given(join_node("trainer"), change_setting("retention", Retention(work_ms=10_000)))

    def commit_commands(*commands):
        return list(map(cluster.apply_steps, commands))

    commit_commands(replace(start_training_job(commit_commands, CONFIG, 1, "trainer"), loss_file=LOSS_FILE))
    assert not cluster.advance_time(20_000, beating=["trainer"]).state.jobs
    for generation in range(2, 9):
        commit_commands(start_training_job(commit_commands, CONFIG, generation, "trainer"))
    commit_commands(LeavePeer("trainer", 1))
    voter = FakeVoter("a", tmp_path)
    voter.adopt(cluster.machine)
    services = build_services(voter, {"a": "http://127.0.0.1:1"})
    services.files.blobs.add(LOSS_FILE_CONTENTS)
    with serve_app(create_app(services)) as url:
        table, document = (
            CliRunner().invoke(app, ["losses", CONFIG, *options], env={"RINGRIFT_API": url}).output
            for options in ([], ["--json"])
        )
        (export := tmp_path / "losses.csv").write_text("a complete export")
        assert CliRunner().invoke(app, ["losses", CONFIG, "--out", str(export)], env={"RINGRIFT_API": url}).exit_code
        assert export.read_text() == "a complete export"
    *unread_runs, oldest_run = json.loads(document)
    assert (oldest_run["run"], oldest_run["losses"]) == ("g1", {"loss": [4, 1]})
    assert ["trainer" in run["problem"] for run in unread_runs] == [True] * 7
    assert mentions(table, "g1 g8 trainer")
    assert max(map(len, table.splitlines())) <= 80


def test_runs_with_the_same_id_keep_their_own_curves(tmp_path: Path) -> None:
    cluster = given(define_template(), join_node("a"), change_setting("retention", Retention(work_ms=10_000)))
    voter = FakeVoter("a", tmp_path)
    services = build_services(voter, {"a": "http://127.0.0.1:1"})
    for loss in (1, 2, 3):
        cluster.advance_time(12_000, beating=["a"])
        contents = encode_points([ScalarPoint(0, 1e9, {"loss": loss})])
        file = LossFile(services.files.blobs.add(contents), len(contents))
        item = add_work("mine", "training", CONFIG)
        cluster.apply_steps(*run_work(item, outputs=(model_file(f"m{loss}"),), loss_file=file))
    voter.adopt(cluster.machine)
    with serve_app(create_app(services)) as url:
        runs = json.loads(CliRunner().invoke(app, ["losses", CONFIG, "--json"], env={"RINGRIFT_API": url}).output)
        CliRunner().invoke(app, ["losses", CONFIG, "--tensorboard", str(tmp_path / "board")], env={"RINGRIFT_API": url})
        with Client(url) as client:
            values = [client.job_losses(digest_of(f"m{loss}")).losses["loss"].values for loss in (1, 2, 3)]
    assert values == [[1], [2], [3]]
    assert [run["losses"]["loss"][0] for run in runs] == [3, 2, 1]
    assert len({run["run"] for run in runs}) == len(list(tmp_path.glob("board/*/*/*tfevents*"))) == 3

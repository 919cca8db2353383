"""The progress of programs that do not write progress.jsonl."""

from __future__ import annotations

from pathlib import Path

import pytest
import regex

from executors.jobs import output_patterns
from executors.jobs.job_dir import JobDir
from executors.results.progress import WINDOW_BYTES, ProgressReader
from executors.types import Progress
from statemachine.settings.templates import OutputRule, Template

SAYS = Template(argv=("p",), progress=r"Epoch (?P<epochs>\d+)/(?P<epochs_total>\d+)(?: with (?P<games>[\d,]+) games)?")
MAKES = Template(argv=("p",), outputs=(OutputRule("*.jsonl", "games", "lines", "games"),))


def folder(where: Path) -> Path:
    (where / "out").mkdir(parents=True)
    return where


def test_newest_matching_line_gives_the_totals(tmp_path: Path) -> None:
    printed, log = ProgressReader(folder(tmp_path), SAYS), tmp_path / "stdout.log"
    assert printed.poll() is None
    log.write_text("hello\nEpoch 1/20\nEpoch 2/20 with 1,200 games\nnoise\nEpoch 3/2")
    assert printed.poll() == Progress({"epochs": 2, "games": 1200}, {"epochs": 20})
    assert printed.poll() is None
    with log.open("a") as file:
        file.write("0\nchatter\n")
    assert printed.poll() == Progress({"epochs": 3, "games": 1200}, {"epochs": 20})


def test_both_streams_are_read_and_a_flood_is_skipped(tmp_path: Path) -> None:
    printed = ProgressReader(folder(tmp_path), SAYS)
    (tmp_path / "stderr.log").write_text("x" * 50 + "\n" + "y\n" * WINDOW_BYTES + "Epoch 4/9\n")
    assert printed.poll() == Progress({"epochs": 4}, {"epochs": 9})


def test_a_log_that_was_halved_is_read_from_its_beginning(tmp_path: Path) -> None:
    printed, log = ProgressReader(folder(tmp_path), SAYS), tmp_path / "stdout.log"
    log.write_text("Epoch 1/20\n" + "noise\n" * 100)
    assert printed.poll() is not None
    log.write_text("Epoch 2/20\n")
    assert printed.poll() == Progress({"epochs": 2}, {"epochs": 20})


def test_lines_of_the_files_it_makes_are_counted_as_they_come(tmp_path: Path) -> None:
    printed = ProgressReader(folder(tmp_path), MAKES)
    assert printed.poll() is None
    (tmp_path / "out/a.jsonl").write_text("1\n2\n3")
    (tmp_path / "out/b.jsonl").write_text("1\n")
    assert printed.poll() == Progress({"games": 3}, {})
    with (tmp_path / "out/a.jsonl").open("a") as file:
        file.write("\n4\n")
    assert printed.poll() == Progress({"games": 5}, {})
    (tmp_path / "out/a.jsonl").write_text("")
    assert printed.poll() == Progress({"games": 1}, {})


def test_a_template_without_anything_to_read_is_left_alone(tmp_path: Path) -> None:
    assert ProgressReader.create_for_template(tmp_path, None) is None
    assert ProgressReader.create_for_template(tmp_path, Template(argv=("p",))) is None
    assert ProgressReader.create_for_template(tmp_path, SAYS)
    assert ProgressReader.create_for_template(tmp_path, MAKES)


def test_number_that_is_not_a_valid_count_is_ignored(tmp_path: Path) -> None:
    says = Template(argv=("p",), progress=r"at (?P<at>\d+): (?P<games>\d+) games")
    printed = ProgressReader(folder(tmp_path), says)
    (tmp_path / "stdout.log").write_text("at 1795735654254: 7 games\n")
    assert printed.poll() == Progress({"games": 7})
    (tmp_path / "stderr.log").write_text("at 99999999999999999999999999: 8 games\n")
    assert printed.poll() == Progress({"games": 8})


def test_a_line_in_a_file_that_two_rules_fit_is_counted_once(tmp_path: Path) -> None:
    both = (OutputRule("*.jsonl", "games", "lines", "games"), OutputRule("games_*.jsonl", "games", "lines", "games"))
    printed = ProgressReader(folder(tmp_path), Template(argv=("p",), outputs=both))
    (tmp_path / "out/games_1.jsonl").write_text("1\n2\n")
    assert printed.poll() == Progress({"games": 2})
    (tmp_path / "out/more.jsonl").write_text("1\n")
    assert printed.poll() == Progress({"games": 3})


def test_redrawn_progress_bar_is_read_before_its_line_ends(tmp_path: Path) -> None:
    printed, log = ProgressReader(folder(tmp_path), SAYS), tmp_path / "stderr.log"
    log.write_text("\rEpoch 1/20:  10%\rEpoch 2/20:  1")
    assert printed.poll() == Progress({"epochs": 1}, {"epochs": 20})
    with log.open("a") as file:
        file.write("5%\r")
    assert printed.poll() == Progress({"epochs": 2}, {"epochs": 20})


@pytest.mark.parametrize(
    ("output", "found"),
    [
        ("played \x1b[32m5\x1b[0m of \x1b[1m1,000\x1b[0m games\n", Progress({"games": 5}, {"games": 1000})),
        ("played 12.5k of 1.2M games\n", Progress({"games": 12_500}, {"games": 1_200_000})),
        (
            "played 0 of 9 games\x1b[2K\x1b[1Gplayed 1 of 9 games\x1b[2K\x1b[1Gplay",
            Progress({"games": 1}, {"games": 9}),
        ),
        ("played 12,5 of 100 games\n", Progress({}, {"games": 100})),
    ],
)
def test_progress_is_read_as_people_read_it(tmp_path: Path, output: str, found: Progress) -> None:
    says = Template(argv=("p",), progress=r"played (?P<games>\S+) of (?P<games_total>\S+) games")
    printed = ProgressReader(folder(tmp_path), says)
    (tmp_path / "stdout.log").write_text(output)
    assert printed.poll() == found
    assert bool(printed.parse_problem) == (not found.counts)


@pytest.mark.parametrize("figure", ["12,5", "50%", "50 %"])
def test_noninteger_progress_is_reported_and_plain_words_are_ignored(tmp_path: Path, figure: str) -> None:
    job = JobDir(tmp_path, "j", 1)
    folder(job.path)
    (job.path / "order.json").touch()
    says = Template(argv=("p",), progress=r"played (?P<games>.+) of (?P<games_total>\S+) games")
    printed = ProgressReader(job.path, says)
    (job.path / "stdout.log").write_text(f"played {figure} of 100 games\n")
    assert job.read_new_progress(printed) == Progress({}, {"games": 100})
    words = (job.path / "stderr.log").read_text()
    assert repr(figure) in words
    assert f"played {figure} of 100 games" in words
    assert output_patterns.split_output_lines(regex.compile(says.progress), words) == [""]

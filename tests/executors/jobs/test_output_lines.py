"""The result, progress and losses of a job do not depend on how much of its output the log retains."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import regex

from executors.jobs import output_lines, output_patterns
from executors.process import log_files
from executors.results.collect import collect_result
from executors.results.progress import ProgressReader
from executors.results.result_format import NoUsableResult
from executors.tracking.recorder import LossRecorder
from executors.tracking.source_reader import LOSS_KEYWORDS
from executors.tracking.tensorboard import decode_points
from statemachine.settings.templates import Template
from tests.support.job_logs import write_log

TEMPLATE = Template(("run",), summary=r"Played (?P<games>\d+) games", progress=r"epoch (?P<epochs>\d+)/")
NOISE = b"a line that says nothing\n" * 100_000


@pytest.mark.system
@pytest.mark.parametrize("max_log_bytes", [100_000, 100_000_000], ids=["discarded", "stored"])
def test_lines_before_a_flood_of_output_are_found(tmp_path: Path, max_log_bytes: int) -> None:
    epochs = b"".join(b"epoch %d/9 loss: 0.%d\n" % (epoch, epoch) for epoch in (1, 2, 3))
    output = b"Played 1 games\n" + epochs + b"\x1b[1mPlayed\x1b[0m 12 games\n" + NOISE
    write_log(tmp_path, output, max_log_bytes, [*output_patterns.list_template_keywords(TEMPLATE), *LOSS_KEYWORDS])

    result = collect_result(tmp_path, TEMPLATE, bytes)
    assert json.loads(result)["counts"] == {"games": 12}
    assert ProgressReader(tmp_path, TEMPLATE).poll().counts == {"epochs": 3}
    LossRecorder(tmp_path, tmp_path / "losses/config/run", TEMPLATE).record_new_losses(0.0, ended=True)
    (event_file,) = (tmp_path / "losses/config/run").iterdir()
    points, _ = decode_points(event_file.read_bytes())
    assert [point.values["loss"] for point in points] == pytest.approx([0.1, 0.2, 0.3])


@pytest.mark.parametrize(
    ("pattern", "keywords"),
    [
        (r"^Score of a vs b: (?P<wins>\d+) - (?P<losses>\d+)", ["Score", "of"]),
        (r"(?i)won (?<wins>[0-9abc]+)|LOST (?P<losses>\d{1,5})", ["LOST", "won"]),
        (r"\[games?\]\s*(?P<games>\p{N}+)", ["game"]),
        (r"\x1b\[1mtotal\b", ["1mtotal"]),
        (r"(?P<steps>\d+)/(?P<steps_total>\d+)", ["/"]),
        (r"^games (?P<games>\d+)(?: \(adjudicated (?P<adjudicated>\d+), crashed (\d+)\))?", ["games"]),
        (r"(?:won )?(?P<games>\d+)", ["won"]),
        (r"(?P<games>\d+)", []),
        ("", []),
    ],
)
def test_the_keywords_of_a_pattern_are_its_longest_literal_words(pattern: str, keywords: list[str]) -> None:
    assert output_patterns.list_keywords(pattern) == keywords


@pytest.mark.parametrize("seed", range(30))
def test_the_result_is_the_last_match_or_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(output_lines, "BLOCK_BYTES", 5_000)
    monkeypatch.setattr(log_files, "MAX_LINES_PER_KEYWORD", 30)
    rng = random.Random(seed)
    result_count, similar_count = rng.choice((1, 900)), rng.choice((0, 10, 25, 2_000))
    padding = b" and more" * rng.choice((0, 400))
    results = [b"Played %d games\n" % number for number in range(1, result_count)]
    results.append(b"Played %d games%s\n" % (result_count, padding))
    output = b"".join([*results, b"Played some games\n" * similar_count, NOISE[:100_000]])
    is_stored = seed % 3 == 0
    write_log(tmp_path, output, 10**9 if is_stored else 40_000, output_patterns.list_template_keywords(TEMPLATE))
    collect = partial(collect_result, tmp_path, TEMPLATE, bytes)
    if is_stored or similar_count < log_files.UNSAMPLED_LINES:
        assert json.loads(collect())["counts"] == {"games": result_count}
    else:
        with pytest.raises(NoUsableResult):
            collect()


def test_the_time_to_read_the_output_does_not_end_a_search(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now_s=0.0)
    clock.monotonic = clock.thread_time = lambda: clock.now_s
    monkeypatch.setattr(output_patterns, "time", clock)

    def read_slowly() -> Iterator[str]:
        for line in ("Played some games", "noise", "Played 12 games"):
            clock.now_s += 60
            yield line

    assert output_patterns.find_first_match(regex.compile(TEMPLATE.summary), read_slowly(), 10)["games"] == "12"


@pytest.mark.parametrize("later_line", [b"Played some games\n", b"noise\n"])
def test_an_unfinished_search_is_reported_as_a_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, later_line: bytes
) -> None:
    monkeypatch.setattr("executors.results.collect.SUMMARY_SEARCH_TIMEOUT_S", -1.0)
    write_log(tmp_path, later_line * 3, 100_000, [])
    collect = partial(collect_result, tmp_path, TEMPLATE, bytes)
    with pytest.raises(NoUsableResult) as failure:
        collect()
    assert isinstance(failure.value.__cause__, TimeoutError)

    (tmp_path / "stderr.log").write_text("Played 12 games\n")
    assert json.loads(collect())["counts"] == {"games": 12}

"""Messages about input files, job results, node availability and the built-in programs."""

from __future__ import annotations

import json
import pickle
import zipfile
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
from syrupy.assertion import SnapshotAssertion

from executors.engines import positions
from executors.game_records import counting
from executors.jobs import secrets_file, templates
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import GIB
from executors.machine.owner_hours import AvailabilitySchedule
from executors.results.classification import classify_job_outcome
from executors.results.outcome import Failure
from executors.text import files as text_files
from executors.text import numbers
from executors.workloads.contract import WorkloadError
from executors.workloads.nn import modelfile
from statemachine.settings.templates import Template
from tests.executors.machine.test_owner_hours import INVALID_HOURS, at
from tests.executors.results.outcomes import PLAIN, code, work
from tests.executors.results.test_classification import FAILURES, STRICT
from tests.executors.text.test_files import INVALID_JSON, INVALID_TOML


def errors(read: Callable[[str], object], texts: Iterable[str], error_type: type[Exception] = ValueError) -> str:
    """Return each text, followed by the error that reading it raises."""
    lines = []
    for text in texts:
        with pytest.raises(error_type) as raised:
            read(text)
        lines.append(f"{text[:60]!a}\n    {raised.value}")
    return "\n".join(lines)


@pytest.mark.parametrize(
    ("read", "texts"),
    [
        pytest.param(text_files.parse_json, INVALID_JSON, id="json"),
        pytest.param(text_files.parse_toml, INVALID_TOML, id="toml"),
        pytest.param(lambda text: text_files.decode_text(text.encode("cp1252")), ["größe"], id="encoding"),
        pytest.param(numbers.parse_finite_number, ["12,345", "1.234.567", "85 %", "nan", "3m"], id="number"),
        pytest.param(AvailabilitySchedule, INVALID_HOURS, id="hours"),
        pytest.param(secrets_file.parse_secret_variables, ["KEY: x", "RINGRIFT_AUTH_TOKEN=x", "KEY=\0"], id="secrets"),
    ],
)
def test_invalid_text(read: Callable[[str], object], texts: Iterable[str], snapshot: SnapshotAssertion) -> None:
    assert errors(read, texts) == snapshot


def test_invalid_templates(snapshot: SnapshotAssertion) -> None:
    invalid = [Template(argv=(text,)) for text in (" ", "{", "{a b}", "p\0")]
    invalid += [Template(argv=("p",), cwd="{each:games}"), Template(argv=("p",), env={"A=B": "x"})]
    assert (
        "\n".join(problem for template in invalid for problem in templates.find_template_errors(template)) == snapshot
    )


def test_uncountable_files(tmp_path: Path, snapshot: SnapshotAssertion) -> None:
    path = tmp_path / "summary.json"
    path.write_text('{"a": {"wins": 1}, "b": {"wins": 2}}')
    rules = ["json:wins", "json:games", "npz:a", "rows:games", "words"]
    assert errors(lambda rule: counting.count_records(path, rule), rules, counting.RecordCountError) == snapshot


def test_invalid_models(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, snapshot: SnapshotAssertion) -> None:
    monkeypatch.chdir(tmp_path)
    spec = {"config": "connect4_2p", "channels": 8, "blocks": 1}
    changes = {
        "format.pt": {"format": 97},
        "spec.pt": {"spec": {}},
        "size.pt": {"spec": spec | {"channels": 10**6}},
        "game.pt": {"spec": spec | {"config": "hex8_2p"}},
        "steps.pt": {"steps": -1},
        "weights.pt": {"weights": None},
    }
    for name, change in changes.items():
        with zipfile.ZipFile(name, "w") as archive:
            archive.writestr("model/data.pkl", pickle.dumps({"format": 1, "spec": spec, "steps": 0} | change))
    Path("text.pt").write_text("text")
    names = ["missing.pt", "text.pt", *changes]
    assert errors(lambda name: modelfile.read(Path(name), "connect4_2p"), names, WorkloadError) == snapshot


def test_job_failures(snapshot: SnapshotAssertion) -> None:
    verdicts = [
        classify_job_outcome(ended, data, work(), STRICT, cause, stderr)
        for _, ended, data, cause, stderr, *_ in FAILURES
        if ended is None or ended.signal not in (7, 31)  # their names depend on the platform
    ]
    match = work(participant_a="a", participant_b="b")
    invalid = ({}, {"games": 0}, {"games": 5, "wins": 7}, {"wins": 46})
    verdicts += [
        classify_job_outcome(code(0), json.dumps({"counts": counts}).encode(), match, PLAIN) for counts in invalid
    ]
    lines = set()
    for verdict in verdicts:
        assert isinstance(verdict, Failure)
        lines.add(f"{verdict.error_class}: {verdict.error}")
    assert "\n".join(sorted(lines)) == snapshot


def test_reasons_to_refuse_work(snapshot: SnapshotAssertion) -> None:
    hours = AvailabilitySchedule("Mon-Fri 20:00-08:00")
    reasons = [
        hours.find_reason_to_refuse_jobs(at("Sat 09:00")),
        hours.find_reason_to_refuse_jobs(at("Tue 07:46")),
        FreeSpaceThreshold().describe_disk_shortage(5 * GIB, 500 * GIB),
    ]
    assert "\n".join(reasons) == snapshot


def test_game_results(snapshot: SnapshotAssertion) -> None:
    values = [(0.0, 1.0), (0.5, 0.5), (0.5, 0.5, 0.0)]
    assert (
        "\n".join(positions.describe_game_result(positions.Position(board=(".",), value=value)) for value in values)
        == snapshot
    )

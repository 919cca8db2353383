"""`work add --file`: the options define a base item, and each entry of the file overrides it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from statemachine.commands.work import AddWork
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions


def format_lines(*entries: dict[str, Any]) -> str:
    return "".join(f"{json.dumps(entry)}\n" for entry in entries)


def get_specs(voter: FakeVoter) -> dict[str, AddWork]:
    return {work_id: item.spec for work_id, item in voter.machine.state.work.items()}


def test_an_entry_overrides_only_the_values_that_it_has(cli: Any, voter: FakeVoter) -> None:
    for dependency in ("first", "second"):
        cli("work", "add", "probe", "--id", dependency)
    options = "--id s -p lr=77 -p depth=2 --needs gpus=1,cpu_slots=3 --depends-on first --priority 900 --config abc"
    inputs = "-i model=first:a -i book=first:b"
    override = {
        "type": "other",
        "config_key": "xyz",
        "priority": 50,
        "params": {"lr": 9},
        "needs": {"cpu_slots": 1},
        "depends_on": ["second"],
        "inputs": [{"name": "model", "work": "second"}],
    }
    cli("work", "add", "fit", "--file", "-", *options.split(), *inputs.split(), text=format_lines({}, override))
    plain, overridden = get_specs(voter)["s-1"], get_specs(voter)["s-2"]
    assert (plain.work_type, plain.config, plain.priority) == ("fit", "abc", 900)
    assert (overridden.work_type, overridden.config, overridden.priority) == ("other", "xyz", 50)
    assert (plain.params, overridden.params) == ({"lr": "77", "depth": "2"}, {"lr": "9", "depth": "2"})
    assert [(spec.needs.gpus, spec.needs.cpu_slots) for spec in (plain, overridden) if spec.needs] == [(1, 3), (1, 1)]
    assert (set(plain.depends_on), set(overridden.depends_on)) == ({"first"}, {"first", "second"})
    takes = {work_id: item.takes for work_id, item in voter.machine.state.work.items()}
    assert {source.name: source.work for source in takes["s-1"]} == {"model": "first", "book": "first"}
    assert {source.name: source.work for source in takes["s-2"]} == {"model": "second", "book": "first"}


def test_entries_with_only_parameters_run_a_template_and_are_queued_once(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "set", "template/fit", '{"argv": ["echo", "{lr}"]}')
    lines = format_lines({"params": {"lr": 1}}, {"params": {"lr": 2}})
    for _ in range(2):
        cli("work", "add", "--template", "fit", "--id", "s", "--file", "-", text=lines)
    queued = {work_id: (spec.work_type, spec.template, spec.params) for work_id, spec in get_specs(voter).items()}
    assert queued == {"s-1": ("fit", "fit", {"lr": "1"}), "s-2": ("fit", "fit", {"lr": "2"})}


def test_the_count_copies_each_entry(cli: Any, voter: FakeVoter) -> None:
    cli("work", "add", "fit", "--id", "s", "--count", "2", "--file", "-", text=format_lines({}, {"work_id": "own"}))
    assert set(get_specs(voter)) == {"s-1-1", "s-1-2", "own-1", "own-2"}


def test_the_board_of_an_entry_overrides_the_config(cli: Any, voter: FakeVoter) -> None:
    entry = {"work_id": "w", "board_type": "hex8", "num_players": 2}
    cli("work", "add", "fit", "--config", "abc", "--file", "-", text=format_lines(entry))
    assert get_specs(voter)["w"].config == "hex8_2p"


@pytest.mark.parametrize("text", ['{"work_id": "w"}', '[{"work_id": "w"}]', '{"items": [{"work_id": "w"}]}'])
def test_each_form_of_the_file_gets_the_options(cli: Any, voter: FakeVoter, text: str) -> None:
    cli("work", "add", "fit", "--priority", "7", "--file", "-", text=text)
    assert get_specs(voter)["w"].priority == 7


@pytest.mark.parametrize(
    ("text", "expected_words"),
    [
        ('{"work_type": "x"}\n{"params": {}}', "2 work_type"),
        ('{"work_type": "x"}\n{"work_type": "x", "lr": 1}', "lr params"),
        ('{"work_type": "x", "needs": {"gpu": 1}}', "gpu gpus"),
        ("python fit.py --lr 1", "params"),
        ("", "params"),
        ("[]", "params"),
    ],
)
def test_an_invalid_file_queues_nothing(cli: Any, voter: FakeVoter, text: str, expected_words: str) -> None:
    assert mentions(cli("work", "add", "--file", "-", text=text, code=2), expected_words)
    assert not get_specs(voter)

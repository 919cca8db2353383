"""Tests of converting command-line values of setting fields to their JSON types."""

from __future__ import annotations

import msgspec
import pytest

from ringrift_cluster.protocol import setting_fields
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.settings.templates import Template

STAGE = Stage("train", params={"rate": "0.001"})
CONFIG = GameConfig(STAGE, Selfplay(STAGE), Training(STAGE), Gate(STAGE), steps=(Step("export", STAGE),))


def plain():
    return msgspec.json.decode(settings_codec.encode_all_fields(CONFIG))


@pytest.mark.parametrize(
    ("path", "given", "new"),
    [
        ("training.stage.params.rate", "3e-4", "3e-4"),
        ("training.stage.params.rate", "1,5", "1,5"),
        ("training.stage.params.rate", 0.0003, "0.0003"),
        ("training.stage.params.rate", True, "true"),
        ("steps.export.stage.params.rate", "7", "7"),
        ("weight", "96", 96),
        ("weight", "1e1", 10),
        ("weight", "1,5", 1.5),
        ("weight", 5, 5),
        ("enabled", "False", False),
        ("gate.harness", "12", "12"),
        ("gate.harness", 12, "12"),
        ("gate.baselines", '["random"]', ["random"]),
        ("gate.baselines", ["random"], ["random"]),
        ("gate.stage.needs", '{"gpus": 1}', {"gpus": 1}),
    ],
)
def test_current_field_value_determines_how_the_new_value_is_parsed(path, given, new):
    value = plain()
    assert setting_fields.change_field("config/x", value, path, given) == new
    assert setting_fields.find_parent_object(value, path)[path.rpartition(".")[2]] == new


@pytest.mark.parametrize(
    ("path", "given", "said"),
    [
        ("trainign.window_games", "5", "config/x.*trainign"),
        ("weight.x", "5", "config/x.*weight"),
        ("steps.exprot.stage.priority", "5", "steps.exprot.stage"),
        ("weight", "1,234", r"1234.*1\.234"),
        ("training.stage.params.rate", [1], "training.stage.params.rate"),
    ],
)
def test_what_cannot_be_read_changes_nothing_and_says_why(path, given, said):
    value = plain()
    with pytest.raises(ValueError, match=said):
        setting_fields.change_field("config/x", value, path, given)
    assert value == plain()


def test_only_a_parameter_that_is_not_there_yet_has_to_be_one_that_the_template_reads():
    value, template = plain(), Template(("train", "{rate}", "{steps}"))
    assert setting_fields.find_template_name_if_parameter_is_new("training.stage.params.rate", value) == ""
    assert setting_fields.find_template_name_if_parameter_is_new("weight", value) == ""
    assert setting_fields.find_template_name_if_parameter_is_new("steps.export.stage.params.size", value) == "train"
    assert setting_fields.explain_unused_template_parameter("training.stage.params.steps", "train", template) == ""
    problem = setting_fields.explain_unused_template_parameter("a.params.stesp", "train", template)
    assert "stesp" in problem
    assert "steps, rate" in problem


def test_weights_is_a_parameter_only_of_programs_that_get_heuristic_weights():
    built_in = Template(("{python}", "-m", "executors.workloads.selfplay"))
    assert setting_fields.explain_unused_template_parameter("selfplay.stage.params.weights", "selfplay", built_in) == ""
    assert setting_fields.explain_unused_template_parameter("selfplay.stage.params.weights", "own", Template(("play",)))

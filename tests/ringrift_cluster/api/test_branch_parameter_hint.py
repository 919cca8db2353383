"""A branch request that names a parameter of several stages is answered with the parameter's full paths."""

import pytest

from ringrift_cluster.operations.experiments.branch_specs import build_branch_specs
from ringrift_cluster.protocol.branches import BranchStart
from ringrift_cluster.protocol.problems import Problem
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from tests.support.state_machine import CONFIG, StateMachineCluster, change_setting


@pytest.mark.parametrize("parameter", ["learning_rate", "epochs"])
def test_the_full_path_is_suggested_whether_the_stage_or_its_template_sets_the_parameter(parameter: str):
    plain, training = Stage(template="plain"), Stage(template="train", params={"epochs": "2"})
    cluster = StateMachineCluster()
    cluster.apply(
        change_setting("template/plain", Template(argv=("true",))),
        change_setting(
            "template/train", Template(argv=("train", "{learning_rate}"), defaults={"learning_rate": "0.1"})
        ),
        change_setting(f"config/{CONFIG}", GameConfig(plain, Selfplay(training), Training(training), Gate(plain))),
    )
    with pytest.raises(Problem, match=rf"training\.stage\.params\.{parameter}"):
        build_branch_specs(cluster.state, BranchStart(parent=CONFIG, name="fast", changes={parameter: "0.02"}))

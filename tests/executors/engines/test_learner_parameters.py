"""The declared parameters of the built-in programs."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executors.engines.learner_checks import describe_invalid_value
from executors.engines.learner_parameters import (
    PROGRAMS,
    SIMULATIONS,
    TEMPERATURE,
    find_declared_parameters,
)
from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.extensions.learner.openspiel_settings import build_openspiel_job_templates

PARAMETERS = [parameter for parameters in PROGRAMS.values() for parameter in parameters]
TEXTS = ("", "0", "1", "-8", "0.5", "32.0", "1e3", "10000", "nan", "inf", "on", "maybe", " 2", "1_0", "9" * 30)


@pytest.mark.system
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_accepts_exactly_the_declared_values(program: str, capsys: pytest.CaptureFixture[str]) -> None:
    parser = import_module(f"executors.workloads.{program}").parser()
    required_words = ["--config", "x", *(["--a", "x", "--b", "x"] if program == "evaluation" else [])]
    for parameter in PROGRAMS[program]:
        if not parameter.allowed_values:
            continue
        assert getattr(parser.parse_args(required_words), parameter.name) == parameter.default
        for text in TEXTS:
            try:
                parser.parse_args([*required_words, f"{parameter.option}={text}"])
            except SystemExit:
                assert not parameter.accepts(text), (parameter.name, text)
            else:
                assert parameter.accepts(text), (parameter.name, text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1e3", "1000"),
        ("32.0", "32"),
        ("1k", "1000"),
        (" 8 ", "8"),
        ("\uff18", "8"),
        ("1,024", "1,024"),
        ("8.5", "8.5"),
    ],
)
def test_an_integer_is_respelled_only_if_its_value_is_certain(text: str, expected: str) -> None:
    assert SIMULATIONS.normalize(text) == expected


def test_a_decimal_comma_is_respelled() -> None:
    assert TEMPERATURE.normalize("0,25") == "0.25"


@given(st.sampled_from(PARAMETERS), st.text("0123456789.,e-k onf", max_size=8) | st.text(max_size=4))
def test_normalizing_keeps_an_accepted_value_and_is_idempotent(parameter, text: str) -> None:
    normalized = parameter.normalize(text)
    assert parameter.normalize(normalized) == normalized
    if parameter.accepts(text):
        assert parameter.kind(normalized) == parameter.kind(text)


def test_every_default_of_the_shipped_templates_is_declared_and_valid() -> None:
    for template in (*builtin_job_templates(0).values(), *build_openspiel_job_templates().values()):
        assert template.defaults.keys() <= find_declared_parameters(template.argv).keys()
        assert describe_invalid_value(template.argv, template.defaults) == ""


def test_a_parameter_is_found_by_its_option_and_only_in_a_built_in_program() -> None:
    arguments = ("--simulations={depth}", "--temperature", "{t}", "--considered", "4")
    declarations = find_declared_parameters(("python", "-m", "executors.workloads.selfplay", *arguments))
    assert declarations == {"depth": SIMULATIONS, "t": TEMPERATURE}
    assert find_declared_parameters(("python", "selfplay.py", *arguments)) == {}


def test_the_declarations_need_neither_torch_nor_numpy() -> None:
    code = "import sys, executors.engines.learner_parameters; sys.exit(bool({'torch', 'numpy'} & set(sys.modules)))"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0

"""The value of `{cache}` and the variables of the compilation caches, as a program sees them."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.interactive import trial as trial_module
from executors.agent.interactive.trial import Trial, TrialError
from statemachine.settings.templates import Template

PRINT_VARIABLES = 'echo "$JAX_COMPILATION_CACHE_DIR,$TORCHINDUCTOR_CACHE_DIR,$TRITON_CACHE_DIR"'


@pytest.fixture(autouse=True)
def _poll_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial_module, "POLL_INTERVAL_S", 0.01)


def run_and_read_output(trial: Trial) -> str:
    assert trial.run().exit_code == 0
    return (trial.folder.path / "stdout.log").read_text().strip()


@pytest.mark.parametrize("source", ["parameter", "input", "default"])
def test_an_existing_value_named_cache_keeps_its_meaning(source: str, tmp_path: Path) -> None:
    file = tmp_path / "book"
    file.touch()
    template = Template(("echo", "{cache}"), defaults={"cache": "64"} if source == "default" else {})
    params = {"cache": "64"} if source == "parameter" else {}
    inputs = {"cache": file} if source == "input" else {}
    trial = Trial(tmp_path, template, params, inputs, cache=file / "unusable")
    assert run_and_read_output(trial) == (str(trial.folder.path / "inputs/cache") if inputs else "64")


def test_the_variables_of_the_node_the_template_and_the_secrets_are_kept(tmp_path: Path) -> None:
    secrets_file = tmp_path / "secrets"
    secrets_file.write_text("TRITON_CACHE_DIR=/secret\n")
    secrets_file.chmod(0o600)
    template = Template(("/bin/sh", "-c", PRINT_VARIABLES), env={"TORCHINDUCTOR_CACHE_DIR": "/template"})
    inherited = {"JAX_COMPILATION_CACHE_DIR": "/node"}
    trial = Trial(tmp_path, template, {}, {}, inherited=inherited, program_env_file=secrets_file)
    assert run_and_read_output(trial) == "/node,/template,/secret"


def test_the_variables_point_into_a_temporary_cache(tmp_path: Path) -> None:
    template = Template(("/bin/sh", "-c", f": > kernel && {PRINT_VARIABLES}"), cwd="{cache}", private=True)
    trial = Trial(tmp_path, template, {}, {}, inherited={})
    files_dir = Path(trial.rendered.cwd)
    assert run_and_read_output(trial) == f"{files_dir}/jax,{files_dir}/inductor,{files_dir}/triton"
    assert not files_dir.parent.exists()


def test_an_unusable_cache_fails_only_a_program_that_names_it(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    cache = tmp_path / "file/cache"
    trial = Trial(tmp_path, Template(("/bin/sh", "-c", PRINT_VARIABLES)), {}, {}, inherited={}, cache=cache)
    assert run_and_read_output(trial) == ",,"
    with pytest.raises(TrialError):
        Trial(tmp_path, Template(("echo", "{cache}")), {}, {}, cache=cache)

"""A new node refuses a mistaken duration or size. A node that may have worked with the value still starts."""

from __future__ import annotations

import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.config.members import NODE_ID_FILE
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import parse_node_settings
from ringrift_cluster.node import process
from tests.ringrift_cluster.cli.calls import runner

#: A setting, a mistaken value, and the amount that a node uses for it.
MISTAKES = [
    ("store_bytes", "500G", 500 * 10**9),
    ("store_bytes", "500", 500),
    ("transfer_bytes_per_s", "12m/s", 12 * 10**6),
    ("disk_floor_gib", "20G", 20),
    ("stop_grace_s", "2M", 120),
]


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Return a function that runs `serve` as a follower, and returns its result and the started configuration."""

    def run_serve(*options, file_text="", variables=None):
        started = []
        monkeypatch.setattr(process, "serve", lambda configuration, _: started.append(configuration) or 0)
        (tmp_path / "node.toml").write_text(file_text)
        arguments = ["serve", "--config-file", str(tmp_path / "node.toml"), "--data-dir", str(tmp_path)]
        result = runner.invoke(
            app, [*arguments, "--cluster", "v=127.0.0.1:1", "--role", "follower", *options], env=variables
        )
        return result, next(iter(started), None)

    return run_serve


@pytest.mark.parametrize("source", ["flag", "variable", "file"])
@pytest.mark.parametrize(("name", "text", "amount"), MISTAKES)
def test_only_a_node_that_has_run_before_starts_with_a_mistake(serve, tmp_path, source, name, text, amount):
    options = (f"--{name.replace('_', '-')}", text) if source == "flag" else ()
    file_text = f"{name} = {text if text.isdecimal() else repr(text)}" if source == "file" else ""
    variables = {f"RINGRIFT_{name.upper()}": text if source == "variable" else None}
    variables = {"RINGRIFT_DISK_FLOOR_GIB": None} | variables
    result, configuration = serve(*options, file_text=file_text, variables=variables)
    assert (result.exit_code, configuration) == (2, None)
    assert name in result.stderr
    (tmp_path / NODE_ID_FILE).write_text("n")
    result, configuration = serve(*options, file_text=file_text, variables=variables)
    assert getattr(configuration, name) == amount
    assert name in result.stderr


def test_an_ephemeral_node_keeps_its_file_but_checks_its_flags(serve):
    assert serve("--ephemeral", file_text='exit_when_idle = "10M"')[1].exit_when_idle == 600
    assert serve("--ephemeral", "--exit-when-idle", "10M")[1] is None


def test_a_new_node_accepts_a_tiny_value_with_its_unit(serve):
    result, configuration = serve("--store-bytes", "500B")
    assert configuration.store_bytes == 500
    assert "store_bytes" not in result.stderr


@pytest.mark.parametrize(("name", "text"), [mistake[:2] for mistake in MISTAKES])
def test_fleet_commands_refuse_a_mistake(name, text):
    with pytest.raises(ValueError, match=name):
        parse_node_settings([f"{name}={text}"], validate=True)


def test_fleet_commands_echo_a_size(capsys):
    assert parse_node_settings(["store_bytes=500GB"], validate=True) == {"store_bytes": "500GB"}
    assert "465.7 GiB" in capsys.readouterr().err

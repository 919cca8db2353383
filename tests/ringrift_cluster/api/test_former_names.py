"""Every name from the former orchestrator either still works or points to its replacement."""

from __future__ import annotations

import re
import tomllib
from functools import reduce
from pathlib import Path
from typing import Any

import httpx
import pytest

from executors.engines import modes as engine_modes
from ringrift_cluster.cli.app import app
from ringrift_cluster.compat.variables import list_ignored_env_var_warnings
from ringrift_cluster.config.node_settings import setting_variable_names
from ringrift_cluster.config.settings_profiles import Profile, encode_profile_commands
from tests.ringrift_cluster.api.refusals import UNKNOWN_PATH
from tests.support.memory_replica import MemoryReplica

NAMES: dict[str, Any] = tomllib.loads(Path(__file__).with_name("former_names.toml").read_text())
GUIDE = (Path(__file__).parents[3] / "docs" / "reference" / "migrating.md").read_text()


def documented(name: str) -> bool:
    """Return whether the migration guide mentions a name."""
    return re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", GUIDE) is not None


@pytest.mark.parametrize("endpoint", [path for paths in NAMES["handlers"].values() for path in paths])
async def test_a_path_is_served_or_says_what_took_its_place(endpoint: str, client: httpx.AsyncClient) -> None:
    answer = await client.request(*endpoint.split())
    assert answer.status_code not in (405, 500)
    assert UNKNOWN_PATH not in answer.text
    # `test_documents` checks that the routes recommended in these errors exist.
    assert answer.status_code != 410 or re.search(r"(GET|POST) /", answer.json()["detail"])


#: `curl [-X METHOD] .../PATH [-d BODY] [| jq .FIELD]`
CURL = re.compile(r"`curl (?:-X (\w+) )?\.\.\.(/[\w/-]+)(?: -d '([^']+)')?(?: \\?\| jq \.([\w.]+))?`")


@pytest.mark.parametrize(("method", "path", "body", "field"), CURL.findall(GUIDE))
async def test_documented_curl_request_works(
    method: str, path: str, body: str, field: str, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.commit(encode_profile_commands(Profile.FLEET))
    answer = await client.request(method or "GET", path, content=body)
    assert answer.is_success, answer.text
    assert not field or reduce(lambda value, name: value[name], field.split("."), answer.json()) is not None


@pytest.mark.parametrize("loop", NAMES["loops"])
async def test_a_loop_is_shown_with_what_does_its_work(loop: str, client: httpx.AsyncClient) -> None:
    words = re.findall(r"[A-Z]+(?=[A-Z][a-z])|[A-Z][a-z]+", loop.removesuffix("Loop"))
    shown = (await client.get("/status")).json()["loops"]["_".join(words).lower()]
    assert shown["done_by"]
    assert shown["does"]
    assert documented(loop)


@pytest.mark.parametrize("event", NAMES["events"])
async def test_an_event_can_be_asked_for(event: str, client: httpx.AsyncClient) -> None:
    assert (await client.get("/events", params={"kinds": event})).status_code == 200


@pytest.mark.parametrize("field", NAMES["fields"])
async def test_a_field_of_the_status_is_there(field: str, client: httpx.AsyncClient) -> None:
    reduce(lambda value, name: value[name], field.split("."), (await client.get("/status")).json())


@pytest.mark.parametrize("engine", NAMES["engines"])
def test_an_engine_is_played_by_a_program(engine: str) -> None:
    assert any(engine in program.engines for program in engine_modes.PROGRAMS.values())


@pytest.mark.parametrize("mode", NAMES["gauntlets"])
async def test_a_gauntlet_can_be_run(mode: str, client: httpx.AsyncClient) -> None:
    assert (await client.post("/gauntlet/run", json={"config": "hex8_2p", "mode": mode})).is_success


@pytest.mark.parametrize("form", NAMES["tournaments"])
async def test_a_tournament_can_be_played(form: str, client: httpx.AsyncClient) -> None:
    body = {"config": "hex8_2p", "players": ["champion", "random"], "format": form}
    answer = await client.post("/tournament/start", json=body)
    assert answer.is_success, answer.text


@pytest.mark.parametrize("variable", NAMES["variables"])
def test_a_variable_is_read_or_says_what_to_use(variable: str) -> None:
    assert variable in setting_variable_names() or list_ignored_env_var_warnings({variable: "1"})
    assert documented(variable)


@pytest.mark.parametrize("option", NAMES["options"])
def test_an_option_is_taken_or_has_a_successor(option: str) -> None:
    taken = {name for command in ("serve", "fleet") for name in options_of(app.commands[command])}
    assert option in taken or documented(option)


def options_of(command: Any) -> set[str]:
    below = (options_of(one) for one in getattr(command, "commands", {}).values())
    return {name for parameter in command.params for name in parameter.opts}.union(*below)


def test_former_constants_and_methods_are_documented() -> None:
    methods = [f"{method}()" for group in NAMES["methods"].values() for method in group]
    assert [name for name in (*NAMES["constants"], *methods) if not documented(name)] == []

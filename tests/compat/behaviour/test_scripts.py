"""The scripts of each release have their recorded effects on today's nodes, with the release's client and today's."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from tests.compat.behaviour.comparison import find_differences
from tests.compat.behaviour.exceptions import list_exceptions
from tests.compat.behaviour.releases import RELEASES
from tests.compat.behaviour.transcripts import Step, read_recording, run_script

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-behaviour")]

#: Takes a script, the version of the client, and the version of the nodes.
RunScript = Callable[[str, str, str], list[Step]]
#: The group keeps the cases that share a run in one worker.
CASES = [
    pytest.param(version, script, marks=pytest.mark.xdist_group(script))
    for version, release in RELEASES.items()
    for script in release.scripts
]


@pytest.fixture(scope="module")
def run_once(
    find_tree: Callable[[str], Path],
    start_client: Callable[[str], dict[str, str]],
    tmp_path_factory: pytest.TempPathFactory,
) -> RunScript:
    @cache
    def run_with_versions(script: str, client: str, nodes: str) -> list[Step]:
        return run_script(script, start_client(client), find_tree(nodes), tmp_path_factory.mktemp("script") / "cluster")

    return run_with_versions


@pytest.mark.parametrize("client", ["released", "current"])
@pytest.mark.parametrize(("version", "script"), CASES)
def test_script_has_its_recorded_effects(run_once: RunScript, version: str, script: str, client: str) -> None:
    steps = run_once(script, version if client == "released" else "current", "current")
    differences = list(find_differences(read_recording(version, script), steps))
    exceptions = list_exceptions(version, script, client)
    problems = [
        str(difference)
        for difference in differences
        if not any(exception.allows(difference) for exception in exceptions)
    ]
    problems += [f"unused: {exception}" for exception in exceptions if not any(map(exception.allows, differences))]
    if problems:
        pytest.fail("\n".join(problems), pytrace=False)


#: The script, the client, and a part of each step that works with 0.5.0 but not with the nodes of 0.6.0.
BREAKS_OF_0_6 = [
    ("starter", "0.5.0", ["projects update"]),
    ("shutdown-0.5", "0.6.0", ["$V2_URL"]),
    ("programs-0.5", "0.6.0", ["run_program copy-log", "tail -n 1 order", "losses connect-four --csv"]),
    (
        "commands-0.5",
        "0.6.0",
        [
            *("stock=$(", "get connect-four stock  #", "games=auto", "--after 0", "--after-generations 0"),
            *("--after-cost 0", "set hex temperature", "considered=8", "simulations=4", "channels=8", "create warm"),
            "feature-level 5",
        ],
    ),
]


@pytest.mark.parametrize(("script", "client", "broken_steps"), BREAKS_OF_0_6)
def test_check_detects_the_breaks_of_0_6(
    run_once: RunScript, script: str, client: str, broken_steps: list[str]
) -> None:
    differences = find_differences(read_recording("0.5.0", script), run_once(script, client, "0.6.0"))
    exceptions = list_exceptions("0.5.0", script, "released" if client == "0.5.0" else "current")
    reported_commands = "\n".join(
        difference.command
        for difference in differences
        if not any(exception.allows(difference) for exception in exceptions)
    )
    assert [step for step in broken_steps if step not in reported_commands] == []

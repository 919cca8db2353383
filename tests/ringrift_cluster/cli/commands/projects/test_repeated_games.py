"""An evaluation that repeats its games is refused, and an unchecked one is named beside its results."""

from __future__ import annotations

import json

import pytest
from msgspec import UNSET

from ringrift_cluster.cli.app import app
from statemachine.commands.plans import RecordPlanGames
from statemachine.feature_levels import VARIETY_CHECKS
from tests.ringrift_cluster.cli.calls import runner
from tests.ringrift_cluster.cli.commands.projects.test_requirements import voter, write_manifest
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import build_pair_result

__all__ = ["voter"]

pytestmark = pytest.mark.system

STAGES = """
configs = ["g"]
[initial]
run = "echo {seed} > {out}/model"
shell = true
outputs = [{ glob = "model", kind = "model" }]
[selfplay]
run = "seq {games} | sed s/^/{seed}/ > {out}/games # {model}"
shell = true
outputs = [{ glob = "games", kind = "games", count = "lines", unit = "games" }]
[training]
run = "cat {each:games} > /dev/null; echo trained > {out}/model"
shell = true
outputs = [{ glob = "model", kind = "model" }]
[evaluation]
run = "python -S match.py {a} {b} {games} {seed}"
summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost"
seats_a = 1
"""
#: The trained model wins every game. Between other models, the players and the opening decide.
MATCH = """
import random, sys
a, b = (open(path).read() for path in sys.argv[1:3])
games, seed, wins = int(sys.argv[3]), sys.argv[4], 0
for game in range(games):
    opening = OPENING
    first, second = (b, a) if game % 2 else (a, b)
    first_wins = random.Random(f"{first} {second} {opening}").random() < 0.5
    wins += "trained" in a or first_wins != game % 2
print(wins, "won,", games - wins, "lost")
"""
VARIED, REPEATED = "seed, game // 2", "0"


@pytest.fixture
def write_project(tmp_path):
    def write(opening, stages=STAGES):
        directory = tmp_path / "project"
        directory.mkdir(exist_ok=True)
        (directory / "match.py").write_text(MATCH.replace("OPENING", opening))
        return write_manifest(directory, stages)

    return write


def get_selected_version(voter):
    (project,) = voter.machine.state.projects().values()
    return project.find(project.selected)


def read_stored(voter):
    state = voter.machine.state
    return dict(state.settings), set(state.artifacts)


def start_test(cli, name, *options):
    cli("tests", "start", "g", "g0", "random", "--id", name, *options)


def read_notes(cli, name):
    return json.loads(cli("tests", "show", name, "--json"))["review"]["notes"]


@pytest.mark.parametrize("options", [(), ("--in-place",)])
def test_a_new_project_that_repeats_its_games_changes_nothing(cli, voter, write_project, options):
    before = read_stored(voter)
    assert "{seed}" in cli("projects", "add", write_project(REPEATED), *options, code=1)
    assert read_stored(voter) == before


def test_an_update_that_repeats_its_games_is_refused_or_marked(cli, voter, url, write_project):
    project = write_project(VARIED)
    cli("projects", "add", project)
    assert get_selected_version(voter).has_varied_games is True
    start_test(cli, "before")
    assert "{seed}" not in cli("status") + cli("elo")

    write_project(f"{VARIED}, 1")
    cli("projects", "update", project)
    sound = get_selected_version(voter)
    assert sound.has_varied_games is True

    write_project(REPEATED)
    stored = read_stored(voter)
    assert "{seed}" in cli("projects", "update", project, code=2)
    assert "{seed}" in cli("projects", "update", project, "--try", code=1)
    assert read_stored(voter) == stored

    assert "{seed}" in cli("projects", "update", project, "--no-try")
    unchecked = get_selected_version(voter).digest[:12]
    start_test(cli, "after")
    cli("projects", "use", sound.digest)
    assert not read_notes(cli, "before")
    (note,) = read_notes(cli, "after")
    cli("branch", "start", "g", "deep", "training.window_games=987654", "--gpu-hours", "1")
    branch = runner.invoke(app, ["branch", "show", "g"], env={"RINGRIFT_API": url}).output
    assert all(unchecked in output for output in (note, cli("status"), cli("elo"), branch))
    cli("projects", "use", unchecked)
    start_test(cli, "again")
    assert cli("tests", "list").count(unchecked) == 1


def test_a_later_trial_clears_the_doubt_and_an_upload_without_one_keeps_the_result(cli, voter, write_project):
    project = write_project(VARIED)
    cli("projects", "add", project, "--no-try")
    assert get_selected_version(voter).has_varied_games is False
    cli("projects", "update", project, "--try")
    checked = get_selected_version(voter)
    write_project(VARIED + " /")
    cli("projects", "update", project)  # The evaluation fails, which decides nothing.
    assert get_selected_version(voter).has_varied_games is False
    write_project(VARIED)
    assert "{seed}" not in cli("projects", "update", project, "--no-try")
    assert (get_selected_version(voter).digest, get_selected_version(voter).has_varied_games) == (checked.digest, True)


def test_a_one_sided_test_is_marked_if_parameters_could_have_changed_the_games(cli, voter, write_project):
    stages = STAGES.replace('{games} {seed}"', '{games} {seed} {depth}"\nparams = { depth = 2 }')
    cli("projects", "add", write_project(VARIED, stages))
    for name, losses in (("sweep", 0), ("mixed", 1)):
        start_test(cli, name, "-p", "depth=1")
        a, b = voter.machine.state.plans[name].spec.players
        voter.commit_commands(RecordPlanGames(name, name, "test", build_pair_result(a, b, 30, losses)))
        assert len(read_notes(cli, name)) == (not losses)


def test_a_cluster_of_the_previous_release_accepts_a_checked_version(cli, server, tmp_path, write_project):
    server[0].replica = voter = FakeVoter("a", tmp_path / "old", level=VARIETY_CHECKS - 1)
    cli("projects", "add", write_project(VARIED))
    assert get_selected_version(voter).has_varied_games is UNSET
    assert "{seed}" not in cli("status")

"""Adopting a checkout turns its stages into settings and tests each stage on the outputs of earlier stages."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from msgspec import Raw
from msgspec.structs import replace

from executors.jobs.templates import ADAPTERS
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.projects import manifest, setting_changes, wizard
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.stage_trials import check_options_against_help, run_stage_trials
from ringrift_cluster.protocol.settings import SettingView
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.executors import sticks
from tests.support.checkouts import BAD_CHANGES, FILE, PROGRAMS
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions, raises_with
from tests.support.state_machine import resolve_secret

pytestmark = pytest.mark.system


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    made = tmp_path / "checkout"
    made.mkdir()
    (made / manifest.FILE).write_text(FILE)
    for name, text in PROGRAMS.items():
        (made / name).write_text(text)
    return made


def test_the_stages_of_a_project_are_tried_on_what_the_ones_before_made(checkout: Path, tmp_path: Path) -> None:
    (checkout / "train.py").write_text(f"print('Train: loss 0.5 | Val: loss 0.9')\n{PROGRAMS['train.py']}")
    found = manifest.load_project(checkout, sys.executable)
    stages = list(run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True))
    assert [stage.curves for stage in stages] == [None, None, None, ["loss", "val_loss"], None]
    assert [(stage.stage, stage.problem) for stage in stages] == [
        (name, "") for name in ("initial", "selfplay", "export", "training", "evaluation")
    ]
    assert stages[1].counts == {"games": 3}
    assert stages[-1].counts == {"wins": 3, "losses": 1}


def test_a_program_that_prints_games_is_tried_on_those_of_the_selfplay(checkout: Path, tmp_path: Path) -> None:
    (checkout / manifest.FILE).write_text(
        FILE
        + """[show]\nrun = "python show.py {games:.txt} {number} {size}"
        params = { size = 2 }"""
    )
    program = "import sys, play; _, file, number, size = sys.argv; assert open(file).readlines()[int(number) - 1]\n"
    (checkout / "play.py").write_text(f"import sys\nif __name__ == '__main__':\n    {PROGRAMS['play.py']}")
    (checkout / "show.py").write_text(program + """print('{"board": ["%s"]}' % ('.' * int(size)))""")
    found = manifest.load_project(checkout, sys.executable)
    assert manifest.build_game_config(found, "hex8_2p").show == Stage("checkout-show", {"size": "2"})
    *_, shown, _ = run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True)
    assert (shown.stage, shown.problem, shown.counts) == ("show", "", {"positions": 1})
    (checkout / "show.py").write_text("print('loading')")
    *_, shown, _ = run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True)
    assert shown.problem
    assert not shown.counts


@pytest.mark.parametrize("outputs", ['[{ glob = "games.pgn", kind = "records" }]', "[]"])
def test_a_project_without_training_shows_the_games_of_its_evaluation(
    checkout: Path, tmp_path: Path, outputs: str
) -> None:
    (checkout / manifest.FILE).write_text(
        f"""configs = ["chess"]
        [evaluation]
        shell = true
        run = "cp position.json {{out}}/games.pgn; echo {{a}} {{b}} 1 0"
        summary = '(?P<wins>[0-9]+) (?P<losses>[0-9]+)$'
        outputs = {outputs}
        [show]
        run = "sed -n {{number}}p {{games}}"
        """
    )
    (checkout / "position.json").write_text('{"board": ["."]}')
    project = manifest.load_project(checkout, sys.executable)
    config = manifest.build_game_config(project, "chess")
    assert (config.evaluation_only, config.show is not None) == (True, True)
    evaluation, shown = run_stage_trials(project, "chess", sys.executable, tmp_path / "runs", run=True)
    assert not evaluation.problem
    assert (bool(shown.problem), shown.counts) == ((True, {}) if outputs == "[]" else (False, {"positions": 1}))


def test_a_program_that_people_play_against_is_tried_on_the_first_model(checkout: Path, tmp_path: Path) -> None:
    (checkout / manifest.FILE).write_text(FILE + """[play]\nrun = "python sticks.py {model}" """)
    sticks.program(checkout)
    found = manifest.load_project(checkout, sys.executable)
    assert manifest.build_game_config(found, "hex8_2p").play == Stage("checkout-play")
    *_, played, _ = run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True)
    assert (played.stage, played.problem, played.counts) == ("play", "", {"moves": 4})
    (checkout / "sticks.py").write_text("raise SystemExit('no such layer')")
    *_, played, _ = run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True)
    assert "no such layer" in played.problem


def test_programs_that_show_and_play_are_both_tried_also_on_a_single_core(checkout: Path, tmp_path: Path) -> None:
    show = 'import sys; assert open(sys.argv[1]).read(); print(\'{"board": ["."]}\')'
    (checkout / "show.py").write_text(show)
    both = '[show]\nrun = "python show.py {games} {number}"\n[play]\nrun = "python sticks.py {model}"\n'
    (checkout / manifest.FILE).write_text(FILE + both)
    sticks.program(checkout)
    found = manifest.load_project(checkout, sys.executable)
    stages = list(run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True, cores=1))
    assert [(stage.stage, stage.problem) for stage in stages[-3:]] == [("show", ""), ("play", ""), ("evaluation", "")]


def test_a_stage_that_fails_ends_the_trials_with_its_reason(checkout: Path, tmp_path: Path) -> None:
    (checkout / "play.py").write_text("raise SystemExit('no board')")
    found = manifest.load_project(checkout, sys.executable)
    stages = list(run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True))
    assert [(stage.stage, bool(stage.problem)) for stage in stages] == [
        ("initial", False),
        ("selfplay", True),
        ("evaluation", False),
    ]
    assert "no board" in stages[1].problem


def test_an_evaluation_that_names_wins_alone_is_told_what_else_it_needs(checkout: Path, tmp_path: Path) -> None:
    (checkout / manifest.FILE).write_text(FILE.replace(", (?P<losses>[0-9]+) lost", ""))
    found = manifest.load_project(checkout, sys.executable)
    *_, stage = run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True)
    assert mentions(stage.problem, "3 wins games")


def test_the_evaluation_is_tried_beside_the_others_where_a_core_is_free(checkout: Path, tmp_path: Path) -> None:
    # The checkout's program runs in a separate process, so it can synchronize only through a file.
    wait = "import os, time\nwhile not os.path.exists({!r}): time.sleep(0.02)\n"
    (checkout / "match.py").write_text(wait.format(str(tmp_path / "packed")) + PROGRAMS["match.py"])
    (checkout / "pack.py").write_text(PROGRAMS["pack.py"] + f"; open({str(tmp_path / 'packed')!r}, 'w')")
    found = manifest.load_project(checkout, sys.executable)
    stages = run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True, cores=2)
    assert not [stage.problem for stage in stages if stage.problem]


def test_a_config_has_the_stages_in_their_order_and_the_figures_of_the_file(checkout: Path) -> None:
    config = manifest.build_game_config(manifest.load_project(checkout, "python"), "hex8_3p")
    assert [step.name for step in config.steps] == ["export"]
    assert (config.selfplay.stage.template, config.selfplay.games_per_job) == ("checkout-selfplay", 3)
    assert (config.selfplay.stage.params, config.players) == ({"temperature": "0.5"}, 3)


@pytest.mark.parametrize(("change", "words"), BAD_CHANGES)
def test_what_is_wrong_with_a_file_is_named(checkout: Path, change: tuple[str, str], words: str) -> None:
    (checkout / manifest.FILE).write_text(FILE.replace(*change))
    with raises_with(BadProject, words):
        manifest.build_game_config(manifest.load_project(checkout, "python"), "hex8_2p")


def test_programs_without_an_environment_run_with_the_python_of_each_node(checkout: Path) -> None:
    found = manifest.load_project(checkout, manifest.find_python(checkout, None))
    assert not any("python" in stage.program.defaults for stage in found.stages)
    with pytest.raises(BadProject, match="--python"):
        manifest.find_python(checkout, checkout / "none")


def test_a_stage_with_a_shipped_template_may_change_its_fields(checkout: Path) -> None:
    fields = 'template = "compare-models"\nnice = 3\nenv = { FAST = "1" }'
    (checkout / manifest.FILE).write_text(FILE.replace('run = "python match.py {a} {b}"', fields))
    program = manifest.load_project(checkout, "python").stages[-1].program
    assert (program.nice, program.grace_ms) == (3, 60_000)
    assert (program.env["FAST"], program.env["PYTHONPATH"]) == ("1", "{tree}")


def test_a_training_without_steps_is_tried_with_the_names_that_the_loop_gives(checkout: Path, tmp_path: Path) -> None:
    text = FILE.replace("[export]", "[left-out]").replace("{data:.npz}", "{inputs:games}")
    begin, end = text.index("[left-out]"), text.index("[training]")
    (checkout / manifest.FILE).write_text(text[:begin] + text[end:])
    (checkout / "train.py").write_text(
        "import sys; (one,) = open(sys.argv[1]).read().split(); assert one.endswith('games-0000.txt'), one\n"
        "open(sys.argv[2], 'w').write('better net')"
    )
    found = manifest.load_project(checkout, sys.executable)
    assert not any(
        one.problem for one in run_stage_trials(found, "hex8_2p", sys.executable, tmp_path / "runs", run=True)
    )


@pytest.mark.parametrize("python", [None, Path(sys.executable)])
def test_a_folder_that_is_missing_or_has_no_file_is_named(tmp_path: Path, python: Path | None) -> None:
    with raises_with(BadProject, tmp_path, manifest.FILE):
        manifest.find_python(tmp_path, python)
    with raises_with(BadProject, tmp_path / "none"):
        manifest.find_python(tmp_path / "none", python)


def test_a_ringrift_checkout_is_known_by_its_scripts(tmp_path: Path) -> None:
    for name in ("scripts/run_self_play_soak.py", "scripts/evaluate_ai_models.py", "app/training/train.py"):
        (tmp_path / "ai-service" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "ai-service" / name).touch()
    for gpus, plays_with in ((True, "gumbel-selfplay"), (False, "policy-selfplay")):
        found = manifest.load_project(tmp_path, "/venv/bin/python", gpus)
        assert found.checkout == tmp_path / "ai-service"
        assert {stage.program.tree for stage in found.stages} == {str(found.checkout)}
        config = manifest.build_game_config(found, "square8_2p")
        assert config.training.stage.needs == config.selfplay.stage.needs == (None if gpus else Needs())
        assert config.selfplay.stage.template == plays_with
    with pytest.raises(BadProject, match="--python"):
        manifest.find_python(tmp_path, None)


def test_a_parser_is_asked_for_choices_and_unknown_options(tmp_path: Path) -> None:
    script = tmp_path / "p.py"
    script.write_text(
        "import argparse; p = argparse.ArgumentParser(); p.add_argument('--board', choices=['hex8'])\n"
        "p.parse_args(); open('ran', 'w')"
    )

    def asked(*arguments: str) -> str:
        return check_options_against_help(
            ("sh", "-c", "x", sys.executable, str(script), *arguments), sys.executable, tmp_path, {}
        )

    assert check_options_against_help((sys.executable, "p.py", "--board=hex8"), sys.executable, tmp_path, {}) == ""
    assert mentions(
        check_options_against_help((sys.executable, "p.py", "--size", "3"), sys.executable, tmp_path, {}), "--size"
    )
    assert "invalid choice: 'hex'" in check_options_against_help(
        (sys.executable, "p.py", "--board", "hex"), sys.executable, tmp_path, {}
    )
    assert asked("--size", "3") == "", "a shell has the command in its script"
    assert not (tmp_path / "ran").exists()


STAND_INS = Path(__file__).parents[2] / "executors" / "stand_ins"


@pytest.mark.parametrize(
    ("adapter", "arguments"),
    [
        ("train", ["--options=--resume x", "--checkpoint-dir", "x", "--epochs", "1"]),
        ("export_games", ["--moves", "choices", "--db", "x"]),
        ("compare_models", ["a", "b", "--engine", "policy_only", "--board", "hex8", "--games", "1"]),
        ("policy_selfplay", ["m", "--board-type", "hex8", "--num-players", "2", "--seed", "1", "--num-games", "1"]),
        ("first_model", ["m", "--board-type", "hex8", "--num-players", "2", "--seed", "1", "--epochs", "1"]),
    ],
)
def test_an_adapter_is_asked_for_its_options_and_those_of_its_script(adapter: str, arguments: list[str]) -> None:
    argv = (sys.executable, str(ADAPTERS / f"{adapter}.py"), *arguments)
    env = {"PYTHONPATH": str(STAND_INS)}
    assert check_options_against_help(argv, sys.executable, STAND_INS, env) == ""
    assert mentions(check_options_against_help((*argv, "--bord=hex8"), sys.executable, STAND_INS, env), "--bord")


def test_every_shipped_template_can_be_placed() -> None:
    for path in manifest.TEMPLATES.glob("*.json"):
        template = manifest.bind_template_to_checkout(
            manifest.load_builtin_template(path.stem), Path("/opt/x"), "/venv/bin/python"
        )
        assert replace(template, tree="").tree == ""


@pytest.fixture
def voter(tmp_path: Path) -> Iterator[tuple[FakeVoter, str]]:
    made = FakeVoter("a", tmp_path / "voter")
    with serve_app(create_app(build_services(made, {"a": "http://127.0.0.1:1"}))) as url:
        yield made, url


def adopted(url: str, *words: str, code: int = 0, text: str | None = None) -> str:
    result = CliRunner().invoke(app, ["projects", "add", *words], env={"RINGRIFT_API": url}, input=text)
    assert result.exit_code == code, f"{words}: {result.output} {result.exception}"
    return result.output


def test_a_checkout_is_adopted_with_its_templates_and_config(checkout: Path, voter: tuple[FakeVoter, str]) -> None:
    replica, url = voter
    words = (str(checkout), "--python", sys.executable)
    assert "config/hex8_2p" in adopted(url, *words, "--dry-run")
    assert replica.machine.state.configs() == {}
    said = adopted(url, *words)
    assert url in said, "the output ends with the address of the dashboard"
    config = replica.machine.state.configs()["hex8_2p"]
    assert config.gate.stage.template == "checkout-evaluation"
    assert replica.machine.state.template("checkout-export") is not None
    (first,) = replica.machine.state.models.values()
    assert first.config == "hex8_2p", "the model of the trial is the first one of the loop"


def test_first_weights_that_another_config_has_are_refused_before_the_other_stages_run(
    checkout: Path, voter: tuple[FakeVoter, str]
) -> None:
    replica, url = voter
    words = (str(checkout), "--python", sys.executable)
    two = adopted(url, *words, "--config", "hex8_2p", "--config", "hex8_3p", code=2)
    assert mentions(two, "[initial] hex8_3p hex8_2p")
    adopted(url, *words)
    said = adopted(url, *words, "--config", "square8_2p", code=2)
    assert mentions(said, "[initial] square8_2p hex8_2p")
    assert "selfplay" not in said
    (checkout / manifest.FILE).write_text(FILE.replace("init.py {out}/model.pt", "init.py {out}/model.pt {seed}"))
    (checkout / "init.py").write_text("import sys; open(sys.argv[1], 'w').write(sys.argv[2])")
    adopted(url, *words, "--config", "square8_2p")
    assert {one.config for one in replica.machine.state.models.values()} == {"hex8_2p", "square8_2p"}


def test_a_program_that_plays_no_baseline_gets_no_validation(checkout: Path, voter: tuple[FakeVoter, str]) -> None:
    replica, url = voter
    (checkout / "match.py").write_text("import sys; open(sys.argv[1]), open(sys.argv[2]); print('3 won, 1 lost')")
    said = adopted(url, str(checkout), "--python", sys.executable)
    assert mentions(said, "random FileNotFoundError")
    assert replica.machine.state.configs()["hex8_2p"].gate.baselines == ()


@pytest.mark.parametrize("in_place", [True, False])
def test_another_checkout_of_the_same_name_gets_templates_of_its_own(
    checkout: Path, tmp_path: Path, voter: tuple[FakeVoter, str], in_place: bool
) -> None:
    replica, url = voter
    other = tmp_path / "other" / checkout.name
    shutil.copytree(checkout, other)
    (other / "init.py").write_text("import sys; open(sys.argv[1], 'w').write('another net')")
    words = ("--python", sys.executable, "--no-gpus", "--no-try", *["--in-place"] * in_place)
    adopted(url, str(checkout), *words)
    for _ in range(2):
        adopted(url, str(other), *words, "--config", "square8_2p")
    adopted(url, str(checkout), *words)
    state = replica.machine.state
    for key, where in (("hex8_2p", checkout), ("square8_2p", other)):
        template = state.template(state.configs()[key].selfplay.stage.template)
        directory = template.tree if in_place else state.project(template.project).checkout
        assert directory == str(where)
    assert len([name for name in state.settings if name.startswith("template/")]) == 10


def test_adopting_again_keeps_what_the_team_has_set(checkout: Path, voter: tuple[FakeVoter, str]) -> None:
    replica, url = voter
    words = (str(checkout), "--python", sys.executable)
    adopted(url, *words)

    def changed(name: str, *fields: str) -> None:
        result = CliRunner().invoke(app, ["settings", "change", name, *fields], env={"RINGRIFT_API": url})
        assert result.exit_code == 0, result.output

    def versions() -> dict[str, int]:
        return {name: row.version for name, row in replica.machine.state.settings.items()}

    before = versions()
    for more in ((), ("--no-try",)):
        adopted(url, *words, *more)
        assert versions() == before, "nothing is written anew"
    changed("config/hex8_2p", "weight=20")
    changed("template/checkout-selfplay", "env.FAST=1")
    words = (*words, "--no-try")
    (checkout / manifest.FILE).write_text(FILE.replace("games_per_job = 3", "games_per_job = 5").replace("--", "-"))
    for options in (("--dry-run",), ()):
        said = adopted(url, *words, *options)
        assert any(mentions(line, "selfplay.games_per_job 3 5") for line in said.splitlines())
        assert mentions(said, "config/hex8_2p --reset")
    state = replica.machine.state
    assert state.configs()["hex8_2p"].weight == 20
    assert resolve_secret(state, state.template("checkout-selfplay").env["FAST"]) == "1"
    adopted(url, *words, "--reset")
    config = replica.machine.state.configs()["hex8_2p"]
    assert (config.weight, config.selfplay.games_per_job) == (10, 5)


def test_stages_that_are_new_in_the_file_reach_a_config_that_somebody_has_changed(
    checkout: Path, voter: tuple[FakeVoter, str]
) -> None:
    replica, url = voter
    words = (str(checkout), "--python", sys.executable, "--no-try")
    export = FILE[FILE.index("[export]") : FILE.index("[training]")]
    (checkout / manifest.FILE).write_text(FILE.replace(export, "").replace("{data:.npz}", "{each:games}"))
    adopted(url, *words)
    for fields in ("weight=20", 'show={"template": "none"}'):
        result = CliRunner().invoke(app, ["settings", "change", "config/hex8_2p", fields], env={"RINGRIFT_API": url})
        assert result.exit_code == 0, result.output
    (checkout / manifest.FILE).write_text(FILE + '[play]\nrun = "python match.py {model}"')
    planned = adopted(url, *words, "--dry-run")
    assert mentions(planned, "config/hex8_2p --reset template/checkout-play")
    adopted(url, *words)
    row = replica.machine.state.settings["config/hex8_2p"]
    config = replica.machine.state.configs()["hex8_2p"]
    assert (row.by, config.weight, config.show) == ("cli", 20, Stage("none"))
    assert ([step.name for step in config.steps], config.play.template) == (["export"], "checkout-play")
    result = CliRunner().invoke(app, ["settings", "change", "config/hex8_2p", "play=null"], env={"RINGRIFT_API": url})
    assert result.exit_code == 0, result.output
    adopted(url, *words)
    assert replica.machine.state.configs()["hex8_2p"].play is None, "what was left out on purpose stays so"


def test_a_new_step_leaves_the_others_as_somebody_has_set_them() -> None:
    export, own, again = (Step(name, Stage(name, priority=77)) for name in ("export", "own", "again"))
    old, new = (
        GameConfig(Stage("i"), Selfplay(Stage("s")), Training(Stage("t")), Gate(Stage("g")), steps=steps)
        for steps in ((export, own), (Step("export", Stage("export")), Step("left-out", Stage("there")), again))
    )
    there = {
        name: SettingView(name, Raw(settings_codec.encode(value).encode()), 1, by, 1)
        for name, value, by in [("config/c", old, "cli")]
        + [(f"template/{one}", Template(("run",)), "adopt") for one in ("export", "own", "there")]
    }
    (grown,) = setting_changes.add_new_stages_to_configs(
        there, {"config/c": Raw(settings_codec.encode(new).encode())}
    ).values()
    assert msgspec.json.decode(grown.value, type=GameConfig).steps == (export, again, own)


def test_the_templates_of_stages_that_work_are_set_when_another_one_fails(
    checkout: Path, voter: tuple[FakeVoter, str]
) -> None:
    replica, url = voter
    (checkout / "play.py").write_text("raise SystemExit('no board')")
    said = adopted(url, str(checkout), "--python", sys.executable, "--in-place", code=1)
    assert mentions(said, "checkout-selfplay")
    assert "no board" in said
    state = replica.machine.state
    assert state.configs() == {}
    assert state.template("checkout-evaluation") is not None
    assert state.template("checkout-selfplay") is None


def test_no_setting_is_written_when_a_stage_fails(checkout: Path, voter: tuple[FakeVoter, str]) -> None:
    replica, url = voter
    (checkout / "play.py").write_text("raise SystemExit('no board')")
    assert "no board" in adopted(url, str(checkout), "--python", sys.executable, code=1)
    assert not replica.machine.state.settings


def test_somebody_who_has_no_file_is_asked_for_the_stages(
    checkout: Path, voter: tuple[FakeVoter, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (checkout / manifest.FILE).unlink()
    monkeypatch.setattr(wizard, "should_run_wizard", lambda where: not (where / manifest.FILE).exists())
    answers = (
        *("hex8_2p", "true && python init.py {out}/model.pt", "*.pt"),
        *("python play.py {model} {out}/games.txt", "*.txt", "line"),
        *("python play.py {modle} {out}/games.txt", "*.txt", ""),
        *("python play.py {model} {out}/games.txt", "*.txt", "(?P<games>[0-9]+) played"),
        *("python train.py {each:games:.npz} {out}/model.pt", ""),
        *("python match.py {a} {b}", "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost"),
    )
    (checkout / "play.py").write_text(PROGRAMS["play.py"] + "; print('3 played')")
    said = adopted(voter[1], str(checkout), "--python", sys.executable, text="\n".join([*answers, ""]))
    assert mentions(said, "line lines rows:TABLE {modle}")
    assert "hex8_2p" in voter[0].machine.state.configs()
    assert [stage.name for stage in manifest.load_project(checkout, "python").stages] == list(manifest.STAGES)

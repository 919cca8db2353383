from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.jobs import templates
from executors.jobs.templates import (
    JobPaths,
    TemplateError,
    build_input_list_file_name,
    derive_seed_from_id,
    find_placeholders_without_value,
    find_template_errors,
    list_input_placeholder_prefixes,
    render_job_command,
    used_parameter_names,
)
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.support.messages import mentions, raises_with

WORK = AddWork("w1", "selfplay", config="square8_2p", params={"games": "50", "model": "by-parameter"})
PATHS = JobPaths(
    job_dir=Path("/j"),
    python="/usr/bin/python",
    inputs={"net": Path("/j/inputs/net"), "model": Path("/j/inputs/model")},
    lists={"data": Path("/j/inputs-data.txt")},
)


def job(gpus: tuple[str, ...] = (), needs: Needs | None = None) -> Job:
    return Job(
        job="w1.2", work="w1", work_type="selfplay", config="square8_2p", peer="n", incarnation=1, fence=5,
        desired=Desired.RUN, actual=Actual.PENDING, granted_at_ms=0, lease_ms=1, renewed_at_ms=0,
        needs=needs or Needs(), timeout_ms=1, gpus=gpus,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("text", "filled"),
    [
        ("plain", "plain"),
        ("--games={games}", "--games=50"),
        ("{net}", "/j/inputs/net"),
        ("{model}", "by-parameter"),
        ("{inputs:data}", "/j/inputs-data.txt"),
        ("{job}/{work}/{config}/{fence}", "w1.2/w1/square8_2p/5"),
        ("{job_dir} {out} {checkpoint} {python}", "/j /j/out /j/checkpoint /usr/bin/python"),
        ("{seed}", str(derive_seed_from_id("w1"))),
        ("{gpus}", "GPU-1,GPU-2"),
        ('{{"a": {games}}}', '{"a": 50}'),
    ],
)
def test_placeholder_precedence_is_parameter_then_input_then_built_in(text: str, filled: str) -> None:
    rendered = render_job_command(Template(argv=("p", text)), WORK, job(("GPU-1", "GPU-2")), PATHS, {})
    assert rendered.argv == ("p", filled)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{nothing}", ["argv[1]", "{nothing}", "games, model"]),
        ("{inputs:other}", ["argv[1]", "{inputs:other}"]),
        ("{", ["argv[1]", "'{'"]),
        ("a}b", ["'}'"]),
        ("{}", ["{}"]),
    ],
)
def test_unresolved_placeholder_is_reported(text: str, words: list[str]) -> None:
    with pytest.raises(TemplateError) as error:
        render_job_command(Template(argv=("p", text)), WORK, job(), PATHS, {})
    assert all(word in str(error.value) for word in words), error.value


@pytest.mark.parametrize("text", ["s3cret{nothing}", "s3cret{"])
def test_an_error_names_a_variable_and_not_its_text(text: str) -> None:
    with pytest.raises(TemplateError, match="TOKEN") as error:
        render_job_command(Template(argv=("p",), env={"TOKEN": text}), WORK, job(), PATHS, {})
    assert "s3cret" not in str(error.value)


def test_environment_precedence_is_contract_then_template_then_inherited() -> None:
    template = Template(
        argv=("p",), env={"A": "{games}", "OMP_NUM_THREADS": "3", "CUDA_VISIBLE_DEVICES": "all", "RINGRIFT_JOB_ID": "x"}
    )
    inherited = {"PATH": "/bin", "RINGRIFT_TOKEN": "secret", "A": "old"}
    env = render_job_command(template, WORK, job(("GPU-1",)), PATHS, inherited).env
    assert env["A"] == "50"
    assert env["PATH"] == "/bin"
    assert env["OMP_NUM_THREADS"] == "3"
    assert env["MKL_NUM_THREADS"] == "1"
    assert env["CUDA_VISIBLE_DEVICES"] == "GPU-1"
    assert env["RINGRIFT_JOB_ID"] == "w1.2"
    assert env["RINGRIFT_SPEC"] == "/j/spec.json"
    assert env["RINGRIFT_FENCE"] == "5"
    assert "RINGRIFT_TOKEN" not in env


def test_a_job_without_gpus_sees_none() -> None:
    assert render_job_command(Template(argv=("p",)), WORK, job(), PATHS, {}).env["CUDA_VISIBLE_DEVICES"] == ""


@pytest.mark.parametrize(
    ("work_type", "gpus", "vram_bytes", "values"),
    [
        ("selfplay", ("GPU-1",), 1 << 30, ["false", "true"]),
        ("selfplay", ("GPU-1",), 0, [None, None]),
        ("training", ("GPU-1",), 1 << 30, [None, None]),
        ("selfplay", (), 1 << 30, [None, None]),
    ],
)
def test_only_a_job_that_shares_its_gpu_allocates_memory_on_demand(
    work_type: str, gpus: tuple[str, ...], vram_bytes: int, values: list[str | None]
) -> None:
    gpu_job = replace(job(gpus, Needs(gpus=len(gpus), vram_bytes=vram_bytes)), work_type=work_type)
    env = render_job_command(Template(argv=("p",)), WORK, gpu_job, PATHS, {}).env
    assert [env.get("XLA_PYTHON_CLIENT_PREALLOCATE"), env.get("TF_FORCE_GPU_ALLOW_GROWTH")] == values


def test_a_template_or_a_node_can_keep_the_preallocation_on_a_shared_gpu() -> None:
    template = Template(argv=("p",), env={"XLA_PYTHON_CLIENT_PREALLOCATE": "true"})
    gpu_job = job(("GPU-1",), Needs(gpus=1, vram_bytes=1 << 30))
    env = render_job_command(template, WORK, gpu_job, PATHS, {"TF_FORCE_GPU_ALLOW_GROWTH": "false"}).env
    assert (env["XLA_PYTHON_CLIENT_PREALLOCATE"], env["TF_FORCE_GPU_ALLOW_GROWTH"]) == ("true", "false")


def test_a_job_with_more_slots_gets_more_threads() -> None:
    env = render_job_command(Template(argv=("p",)), WORK, job(needs=Needs(cpu_slots=4)), PATHS, {}).env
    assert env["OMP_NUM_THREADS"] == "4"


def test_the_working_directory_is_the_job_folder_unless_the_template_says_otherwise() -> None:
    assert render_job_command(Template(argv=("p",)), WORK, job(), PATHS, {}).cwd == "/j"
    assert render_job_command(Template(argv=("p",), cwd="{out}/x"), WORK, job(), PATHS, {}).cwd == "/j/out/x"


def test_the_seed_belongs_to_the_item_and_not_to_the_attempt() -> None:
    assert derive_seed_from_id("w1") == derive_seed_from_id("w1")
    assert derive_seed_from_id("w1") != derive_seed_from_id("w2")
    assert 0 <= derive_seed_from_id("w1") < 2**31


def test_list_files_are_found_everywhere_and_have_flat_names() -> None:
    template = Template(argv=("p", "--l={inputs:games/a}"), env={"X": "{inputs:data}"}, cwd="{inputs:}")
    assert list_input_placeholder_prefixes(template) == ("", "data", "games/a")
    assert build_input_list_file_name("games/a") == "inputs-games%2Fa.txt"


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        (Template(argv=("p", "{print $1}")), "{print $1}"),
        (Template(argv=("p", "{ a }")), "{ a }"),
        (Template(argv=("p", "{")), "'{'"),
        (Template(argv=(" ",)), "argv[0]"),
        (Template(argv=("p",), env={"A=B": "x"}), "'A=B'"),
        (Template(argv=("p\0",)), "argv[0]"),
        (Template(argv=("p",), progress="".join(f"(?P<a{n}>.)" for n in range(33))), "33"),
    ],
)
def test_a_template_that_can_fit_no_item_is_refused(template: Template, problem: str) -> None:
    assert any(problem in text for text in find_template_errors(template))


def test_a_template_with_unknown_names_may_still_fit_an_item() -> None:
    assert find_template_errors(Template(argv=("{python}", "-m", "x", "--a={anything.at/all}", "{inputs:data}"))) == []


def test_built_ins_are_the_documented_ones() -> None:
    text = " ".join(f"{{{name}}}" for name in templates.BUILT_IN)
    template = Template(argv=("p", text), tree="/src", private=True)
    assert "{" not in render_job_command(template, WORK, job(), PATHS, {}).argv[1]


def test_a_corner_that_the_template_does_not_ask_for_is_not_known() -> None:
    for name in ("tree", "home", "tmp"):
        with pytest.raises(TemplateError, match=f"{{{name}}}"):
            render_job_command(Template(argv=("p", f"{{{name}}}")), WORK, job(), PATHS, {})


def test_board_and_players_come_from_the_config_unless_the_item_names_them() -> None:
    template = Template(argv=("p", "{board} {players} {games} {epochs}"), defaults={"games": "1", "epochs": "20"})
    assert render_job_command(template, WORK, job(), PATHS, {}).argv[1] == "square8 2 50 20"


def test_an_argument_is_given_once_for_each_input_with_a_prefix() -> None:
    template = Template(argv=("p", "--db={each:games}", "x"))
    files = JobPaths(Path("/j"), "py", {n: Path("/i") / n for n in ("games-1", "games-0", "m")})
    argv = templates.render_job_command(template, AddWork("w", "t"), job(), files, {}).argv
    assert argv == ("p", "--db=/i/games-0", "--db=/i/games-1", "x")
    none = JobPaths(Path("/j"), "py")
    assert templates.render_job_command(template, AddWork("w", "t"), job(), none, {}).argv == ("p", "x")
    assert (
        templates.render_job_command(template, AddWork("w", "t", params={"games": "g"}), job(), none, {}).argv[1]
        == "--db=g"
    )
    assert find_template_errors(template) == []
    (problem,) = find_template_errors(Template(argv=("p",), cwd="{each:games}"))
    assert "cwd" in problem


def test_input_gets_the_file_extension_that_the_program_requires() -> None:
    template = Template(argv=("p", "{each:a:.pth}", "{b:.pth}"))
    files = {"a": Path("/store/12")}
    assert templates.add_input_extension_aliases(template, files) == {
        "a": Path("/store/12"),
        "a.pth": Path("/store/12"),
    }
    paths = JobPaths(Path("/j"), "py", {"a": Path("/j/inputs/a")})
    argv = templates.render_job_command(template, AddWork("w", "t", params={"b": "heuristic"}), job(), paths, {}).argv
    assert argv == ("p", "/j/inputs/a.pth", "heuristic")


@pytest.mark.parametrize(
    "text",
    [
        *("{games}", "{absent}", "{net}", "{net:.npz}", "{absent:.npz}", "{usual}", "{python}", "{seed}", "{{absent}}"),
        *("{tree}", "{home}", "{tmp}", "{board}", "{inputs:data}", "--each={each:ne}", "--{absent}={each:none}"),
    ],
)
@pytest.mark.parametrize("config", ["square8_2p", "own"])
@pytest.mark.parametrize("private", [True, False])
def test_an_item_lacks_something_exactly_when_its_template_cannot_be_filled_in(text, config, private):
    template = Template(argv=("p", text), defaults={"usual": "1"}, private=private, tree="/tree" if private else "")
    work = AddWork("w1", "selfplay", config=config, params={"games": "50"})
    lacks = find_placeholders_without_value(template, work, PATHS.inputs)
    with pytest.raises(TemplateError, match=rf"\{{{lacks[0]}") if lacks else nullcontext():
        render_job_command(template, work, job(), PATHS, {})


def test_the_parameters_of_a_template_are_what_it_asks_for_and_its_defaults():
    template = Template(
        argv=("{python}", "{games}", "{each:model}", "{net:.npz}", "{inputs:data}", "{{x}}"),
        env={"A": "{a}"},
        defaults={"steps": "1"},
    )
    assert used_parameter_names(template) == {"games", "model", "net", "a", "steps"}


@pytest.mark.parametrize(
    ("name", "cause"), [("players", "ludo _2p"), ("board", "ludo _2p"), ("tree", "project"), ("home", "private")]
)
def test_a_built_in_placeholder_without_a_value_is_explained_and_not_offered(name: str, cause: str) -> None:
    work = AddWork("w1", "selfplay", config="ludo")
    with raises_with(TemplateError, f"{{{name}}}", cause):
        render_job_command(Template(("run", f"{{{name}}}")), work, job(), PATHS, {})
    with raises_with(TemplateError, "{typo} seed") as error:
        render_job_command(Template(("run", "{typo}")), work, job(), PATHS, {})
    assert not mentions(error.value, name)

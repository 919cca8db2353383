"""The arguments with which the `interfaces` benchmark runs each command, client method and dashboard view.

The lists themselves come from the product. `find_unlisted_interfaces` names each one that has neither arguments nor a
reason here. `{config}` is the config with the longest history, `{trained}` has real files, and `{new}` is a new name.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator

import click

from ringrift_cluster.api.routes.dashboard import FILES
from ringrift_cluster.cli.app import build_application
from ringrift_cluster.client import Client
from ringrift_cluster.client.operations.writes import WriteOperations

_ADD_WORK = "work add waiting --id {new} --force"
_START_TEST = "tests start {trained} g1 g2 --games 10000 --fixed --id {new}"
_START_TOURNAMENT = "tournament start {trained} g1 g2 g3 --games 10000 --id {new}"
_START_SEARCH = "search start --space x=0..1 --id {new}"
_FAIL_JOB = "! run --id {new} -- false"

#: Each row is a list of command lines, separated by semicolons. Only the line with `*`, or the only line, is timed.
#: A line with `!` may fail.
COMMANDS = [
    "status",
    "dashboard --no-browser",
    "doctor v1",
    "projects list",
    "projects show project",
    "projects versions project",
    "projects update {folder}/project --no-try",
    "projects add {folder}/project --no-try --dry-run",
    "projects try project-initial --config {trained} --dry-run",
    "! projects delete project --dry-run",
    "configs list",
    "configs get {config}",
    "configs set {trained} epochs=3",
    "configs show {config}",
    "configs schedule",
    "configs pause {trained}",
    "configs delete {trained} --dry-run",
    "* pause; resume",
    "pause; * resume",
    "models list {config}",
    "models show {model}",
    "* models pin {trained}/g2; models unpin {trained}/g2",
    "models pin {trained}/g2; * models unpin {trained}/g2",
    "models get {trained} --out {folder}/{new}",
    "elo {config}",
    "elo {config} --history",
    "losses {trained}",
    "games list {config}",
    "games show {trained}",
    "games get {trained} --out {folder}/{new}/",
    "run -- true",
    "jobs list",
    "jobs list --ended",
    "jobs show {job}",
    "jobs show {job_prefix}",
    "jobs rerun {job} --dry-run",
    f"{_FAIL_JOB}; * jobs dismiss {{new}}",
    f"{_FAIL_JOB}; * jobs retry {{new}}.1",
    "run --id {new} -d -- sleep 60; * jobs cancel {new}",
    "logs {job}",
    "why v1",
    "why waiting-item",
    "events",
    "work list",
    "work show {work}",
    "work get {work} --out {folder}/{new}/",
    f"* {_ADD_WORK}; work cancel {{new}}",
    f"{_ADD_WORK}; * work cancel {{new}}",
    f"{_ADD_WORK}; work cancel {{new}}; * work retry {{new}}; work cancel {{new}}",
    "work wait --type initial",
    "* work add {new} --each {folder}/lines; work wait --type {new}",
    "work add {new} --each {folder}/lines; work wait --type {new}; * work get --type {new} --out {folder}/{new}/",
    "templates list",
    "templates show project-selfplay",
    "tests list",
    "tests show {gating}",
    "! tests wait {gating}",
    f"* {_START_TEST}; tests cancel {{new}}",
    f"{_START_TEST}; * tests cancel {{new}}",
    "tournament list",
    "tournament show cup",
    f"* {_START_TOURNAMENT}; tournament cancel {{new}}",
    f"{_START_TOURNAMENT}; * tournament cancel {{new}}",
    "tournament ssh list",
    "matches list",
    "matches nodes",
    "branch list",
    "branch show {trained} fork",
    "search list",
    "search show search",
    f"* {_START_SEARCH}; search cancel {{new}}",
    f"{_START_SEARCH}; * search cancel {{new}}",
    "nodes list",
    "nodes show v1",
    "* nodes drain f1; nodes undrain f1",
    "nodes drain f1; * nodes undrain f1",
    "nodes gpus list",
    "fleet list",
    "fleet scaling",
    "cluster cost",
    "cluster history",
    "cluster backup {folder}/{new} --state-only",
    "cluster feature-level",
    "cluster leader",
    "cluster channels",
    "cluster voters list",
    "cluster tokens list",
    "cluster tokens own",
    "settings list",
    "settings show timing",
    "settings change config/{trained} weight=2",
    "artifacts list",
    "artifacts show {games}",
    "artifacts manifest",
    "artifacts status",
    "artifacts sync",
    "artifacts orphans --node v1",
    "artifacts purge --node v1 --dry-run",
    "state dump --table models --json",
]

#: Maps each reason to the commands that it excludes. A group stands for all its commands that have no row.
UNTIMED_COMMANDS = {
    "runs until it is stopped, or waits for a person": "train, demo, serve, games play",
    "sends no request": "init, projects schema, cluster restore, cluster certs, cluster raft, cluster examples",
    "needs SSH or a provider": "fleet, tournament ssh",
    "waits for each machine, and the simulated machines do not respond": "artifacts register",
    "needs the built-in learner": "configs create, models export",
    "needs a GPU, a bucket, several voters or tokens": (
        "nodes gpus, artifacts claim-bucket, cluster voters, cluster tokens, nodes join-command"
    ),
    "needs a finished experiment, and reads the same list as `branch show`": "branch wait",
    "needs a finished search, or a test that has kept its games": "search report, search apply, tests games",
    "changes the state on which other rows depend": (
        "projects use, configs copy, models reproduce, models add, models promote, models rollback, games add, "
        "games remove, templates delete, work delete, matches void, branch population, branch promote, "
        "branch rollback, nodes readmit, nodes restart, nodes shutdown, nodes retire, settings set, settings remove, "
        "settings seed, artifacts remove, branch start, branch cancel, configs resume"
    ),
}

#: The arguments of the client's reads. A method that is not listed here or below is called without arguments.
CLIENT_ARGUMENTS = {
    "abtest": "'ab-test'",
    "abtest_history": "'ab-test'",
    "artifact": "'{games}'",
    "command_status": "'command'",
    "config": "'{config}'",
    "download": "'{games}', Path('{folder}/{new}')",
    "download_batch": "['{games}']",
    "download_games": "Path('{folder}/{new}'), config='{trained}'",
    "download_output": "'{games}', Path('{folder}/{new}')",
    "download_outputs": "'{work}', Path('{folder}/{new}')",
    "download_outputs_of_type": "'initial', Path('{folder}/{new}')",
    "dump": "'models'",
    "events": "last=100",
    "game": "'{games}'",
    "games": "'{config}'",
    "gpu_use": "'v1'",
    "history": "'jobs'",
    "job": "'{job}'",
    "job_log": "'{job}'",
    "job_losses": "'{job}'",
    "job_rerun_spec": "'{job}'",
    "model": "'{model}'",
    "node_files": "'v1'",
    "orphans": "'v1'",
    "outputs": "'{work}'",
    "peer": "'v1'",
    "play": "'{trained}'",
    "player_names": "['{model}']",
    "setting": "'timing'",
    "test": "'{gating}'",
    "test_choices": "'{config}'",
    "test_wait": "'{gating}'",
    "wait_for_command": "'command'",
    "wait_for_work": "'initial'",
    "why": "'waiting-item'",
    "work": "'{work}'",
    "work_progress": "'initial'",
}

#: The generated methods of `WriteOperations` are writes too.
UNTIMED_METHODS = {
    "needs SSH": "ssh_tournament_status",
    "needs a finished experiment, and reads the same list as `branches`": "branch_wait",
    "is a write": (
        "abtest_result, abtest_start, add_games, add_sweep, add_version, add_voter, branch_start, change_machines, "
        "change_setting, claim_bucket, config_create, config_resume, config_set, drain, gauntlet_run, pin_model, "
        "population_start, purge_orphans, register_orphans, remove_artifacts, remove_games, remove_node_games, "
        "remove_voter, reproduce, restart, run_command, search_report, search_start, send, shutdown, "
        "ssh_tournament_run, sync, test_cancel, token_create, token_revoke, tournament_result, tournament_start, "
        "transfer_leadership, try_template, undrain, unpin_model, upload, work_add, work_add_many, work_claim, "
        "work_complete, work_dismiss, work_fail, work_renew, work_start"
    ),
}

#: The part of a view's address after its name. Other views have none.
VIEW_ARGUMENTS = {
    "models": "/{config}",
    "curves": "?config={trained}",
    "games": "/{trained}",
    "config": "/{config}",
    "model": "/{model}",
    "compare": "/{config}",
    "node": "/v1",
    "play": "/{trained}",
    "job": "/{job}",
    "abtest": "/ab-test",
    "gating": "/{gating}",
}


def find_timed_line(row: str) -> str:
    lines = row.split("; ")
    return next((line for line in lines if line.startswith("*")), lines[0]).lstrip("*! ")


def list_untimed(names_by_reason: dict[str, str]) -> list[str]:
    return [name for names in names_by_reason.values() for name in names.split(", ")]


def list_command_paths() -> list[str]:
    def walk(command: click.Command, path: str) -> Iterator[str]:
        if not isinstance(command, click.Group):
            yield path.strip()
            return
        for name, subcommand in command.commands.items():
            yield from walk(subcommand, f"{path} {name}")

    application = build_application()
    application.load_all_commands()
    return list(walk(application, ""))


def list_client_reads() -> list[str]:
    untimed = {*list_untimed(UNTIMED_METHODS), *vars(WriteOperations), *vars(Client)}
    return [name for name in dir(Client) if not name.startswith("_") and name not in untimed]


def list_view_addresses() -> list[str]:
    views = re.findall(r"^const VIEWS = \{ (.*) \};$", (FILES / "main.js").read_text(), re.MULTILINE)[0]
    names = [view.partition(":")[0] for view in views.split(", ")]
    return [f"#{name}{VIEW_ARGUMENTS.get(name, '')}" for name in names]


def find_unlisted_interfaces() -> list[str]:
    """Return the commands that have neither a row nor a reason, and the client methods that lack their arguments."""
    timed_lines, untimed = [f"{find_timed_line(row)} " for row in COMMANDS], list_untimed(UNTIMED_COMMANDS)
    commands = [
        path
        for path in list_command_paths()
        if not any(line.startswith(f"{path} ") for line in timed_lines)
        and not any(f"{path} ".startswith(f"{prefix} ") for prefix in untimed)
    ]
    methods = [name for name in list_client_reads() if name not in CLIENT_ARGUMENTS and _requires_arguments(name)]
    return [*commands, *methods]


def _requires_arguments(method: str) -> bool:
    try:
        inspect.signature(getattr(Client, method)).bind("client")
    except TypeError:
        return True
    return False

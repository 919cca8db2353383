"""The commands `configs delete`, `projects delete`, `templates delete` and `work delete`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Annotated

import click

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.confirmation import is_interactive
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config
from ringrift_cluster.cli.render.format import escape_to_one_line, format_byte_size
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.protocol.deletions import Deletion
from statemachine.deletion.plans import DeletedContents

#: Maximum number of obstacles that the text output lists.
MAX_LISTED_OBSTACLES = 10
PLURALS = {"parameter search": "parameter searches"}

DryRun = Annotated[bool, Option("--dry-run", help="Only list what would be deleted, and what prevents it.")]
Yes = Annotated[bool, Option("--yes", "-y", "--force", help="Delete without asking. Required outside a terminal.")]


def delete_config(
    call: CliContext,
    config: Config,
    dry_run: DryRun = False,
    yes: Yes = False,
    stop: Annotated[
        bool, Option("--stop", help="Delete the config even if it is running, and kill its jobs. Needed with --yes.")
    ] = False,
) -> None:
    """Delete a config with its models, games and results.

    The command lists what it would delete and asks you to type the config's name. The deletion cannot be undone.
    Download the models that you need first. The config's project and templates remain.
    """
    # A user who is asked sees that the config is running, so only an unattended deletion needs the flag.
    send = partial(call.client.delete_config, config, stop=stop or not yes)
    _list_and_delete(call, send, dry_run=dry_run, yes=yes)


def delete_project(
    call: CliContext,
    project: Annotated[str, Argument(help="The project's name.", names="project")],
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    """Delete a project with its code versions and templates.

    Delete the project's configs first. The files in your own directory are not touched.
    """
    _list_and_delete(call, partial(call.client.delete_project, project), dry_run=dry_run, yes=yes)


def delete_template(
    call: CliContext,
    template: Annotated[str, Argument(help="The template's name.", names="template")],
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    """Delete a job template that nothing uses."""
    _list_and_delete(call, partial(call.client.delete_template, template), dry_run=dry_run, yes=yes)


def delete_sweep(
    call: CliContext,
    sweep: Annotated[str, Option("--type", help="The name of the sweep.")],
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    """Delete a finished sweep with its lines and their results.

    The command lists what it would delete and asks you to type the sweep's name. The deletion cannot be undone.
    Download the results with `work get` first.
    """
    _list_and_delete(call, partial(call.client.delete_sweep, sweep), dry_run=dry_run, yes=yes)


def _list_and_delete(call: CliContext, send: Callable[..., Deletion], *, dry_run: bool, yes: bool) -> None:
    plan = send(dry_run=True)
    if dry_run:
        call.emit(plan, _format_dry_run)
        if plan.obstacles:
            raise click.exceptions.Exit(EXIT_REFUSED)
        return
    if plan.obstacles:
        error = fail(f"cannot delete {_describe_resource(plan)}; nothing was deleted", EXIT_REFUSED)
        _print_to_stderr(_format_obstacles(plan))
        raise error
    if not yes:
        _print_to_stderr(_format_plan(plan))
        _ask_for_confirmation(plan)
    call.emit(send(confirmation=plan.confirmation), _format_result)


def _print_to_stderr(lines: Iterable[str]) -> None:
    for line in lines:
        print_text(line, err=True)


def _ask_for_confirmation(plan: Deletion) -> None:
    """Exit unless the user types the name of the resource."""
    if not is_interactive():
        flags = "--yes --stop" if plan.is_running else "--yes"
        raise fail(f"nothing was deleted; to confirm outside a terminal, add {flags}", EXIT_USAGE)
    name = plan.resource.partition("/")[2]
    prompt = f"This cannot be undone. Type {escape_to_one_line(name)} to confirm"
    if click.prompt(prompt, default="", show_default=False, err=True).strip() != name:
        raise fail("the name does not match; nothing was deleted", EXIT_REFUSED)


def _describe_resource(deletion: Deletion) -> str:
    return deletion.resource.replace("/", " ", 1)


def _format_contents(contents: DeletedContents) -> Iterable[str]:
    if contents.settings:
        yield f"  {'the setting' if len(contents.settings) == 1 else 'the settings'} {', '.join(contents.settings)}"
    if contents.branches:
        yield f"  {format_count(len(contents.branches), 'branch', 'branches')}: {', '.join(contents.branches)}"
    counts = {
        "code version": contents.code_versions,
        "model": contents.models,
        "game": contents.games,
        "test": contents.tests,
        "parameter search": contents.searches,
        "match result": contents.matches,
        "work item": contents.work_items,
    }
    if listed := [format_count(count, noun, PLURALS.get(noun, "")) for noun, count in counts.items() if count]:
        yield f"  {', '.join(listed)}"
    if contents.files:
        yield f"  {format_count(contents.files, 'file')} ({format_byte_size(contents.size_bytes)})"
    if contents.kept_files:
        yield f"Kept for other uses: {format_count(contents.kept_files, 'file')}."


def _format_plan(plan: Deletion) -> Iterable[str]:
    yield f"Deleting {_describe_resource(plan)} removes:"
    yield from _format_contents(plan.contents)
    if plan.is_running:
        jobs = f" kills {format_count(plan.contents.active_jobs, 'job')}," if plan.contents.active_jobs else ""
        yield f"The config is running. Deletion stops it,{jobs} and also removes what it produces until then."


def _format_obstacles(plan: Deletion) -> Iterable[str]:
    for obstacle in plan.obstacles[:MAX_LISTED_OBSTACLES]:
        yield f"  {obstacle.reason}: run `{obstacle.command}`"
    if len(plan.obstacles) > MAX_LISTED_OBSTACLES:
        yield f"  and {len(plan.obstacles) - MAX_LISTED_OBSTACLES:,} more; `--dry-run --json` lists all of them"


def _format_dry_run(plan: Deletion) -> Iterable[str]:
    yield from _format_plan(plan)
    if plan.obstacles:
        yield "It cannot be deleted yet:"
        yield from _format_obstacles(plan)
    yield "This was a dry run. Nothing was deleted."


def _format_result(deletion: Deletion) -> Iterable[str]:
    yield f"Deleted {_describe_resource(deletion)}:"
    yield from _format_contents(deletion.contents)

"""The command `serve`, which runs a node on this machine."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, get_args

import click
from click.exceptions import Exit
from pydantic import SecretStr

from ringrift_cluster.cli.core.command import Command, get_extensions
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.config.members import SettingsError, read_stored_node_id
from ringrift_cluster.config.node_settings import (
    RaftTimingPreset,
    Role,
    Settings,
    describe_node_quantity,
    find_node_quantity,
)
from ringrift_cluster.config.settings_loader import load_node_settings

if TYPE_CHECKING:
    from ringrift_cluster.config.derived_config import NodeConfig

#: Flags of the `serve` options whose spelling is not derived from the setting name.
FLAGS: dict[str, tuple[str, ...]] = {
    "cluster": ("--cluster", "--peers"),
    "bind": ("--bind", "--host"),
    "stop_jobs": ("--stop-jobs/--leave-jobs",),
}
#: Types that click converts. All other settings are passed as strings, which `Settings` parses.
CONVERTED_TYPES = (bool, int, float, Path, Role, RaftTimingPreset)
#: The headings of the help and their options, with the most used first. The help lists any other option at the end.
OPTION_GROUPS = {
    "Basic options": ("config", "data_dir", "cpu_slots", "gpus", "labels", "log_level"),
    "Cluster membership": ("cluster", "node_id", "role", "join_file", "join_token_file"),
    "Network": ("bind", "port", "raft_port", "advertise", "advertise_port", "server_names", "network"),
    "TLS and authentication": (
        *("auth_token_file", "tls_cert", "tls_key", "tls_ca", "tls_transition", "cluster_secret_file", "insecure"),
    ),
    "Jobs": (
        *("reserve_cpus", "max_processes", "starts_per_s", "available", "program_env_file", "progress_every_s"),
        *("ram_bytes", "gang_network", "gang_interface"),
    ),
    "Storage": (
        *("disk_floor_percent", "disk_floor_gib", "store_bytes", "transfer_bytes_per_s", "object_store"),
        *("object_store_endpoint", "object_store_region", "object_store_credentials_file"),
    ),
    "Shutdown": ("stop_jobs", "stop_grace_s", "exit_with_parent"),
    "Ephemeral nodes and spot instances": (
        *("ephemeral", "handover_s", "ends_at", "exit_when_idle"),
        *("notice_file", "notice_command", "notice_url", "notice_every_s", "notice_left_s"),
    ),
    "Autoscaling": ("min_nodes", "max_nodes", "autoscale_dry_run"),
    "SSH hosts": ("ssh_key_file", "ssh_known_hosts_file", "ssh_jobs", "ssh_transfers"),
    "Replication": ("fresh_within_s", "snapshot_every_entries"),
}


class ServeCommand(Command):
    """A command whose help lists the options under the headings of `OPTION_GROUPS`."""

    # Generated start scripts end with the options of their user, which must replace those of the script.
    is_last_value_kept = True

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        records = {param.name: record for param in self.get_params(ctx) if (record := param.get_help_record(ctx))}
        for heading, names in OPTION_GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl([records.pop(name) for name in names])
        with formatter.section("Other options"):
            formatter.write_dl(records.values())


def start_node(config: Path | None, **settings: Any) -> None:
    """Run a node until it is stopped.

    Without --cluster, this is a local node: a cluster of one machine, which stops its jobs when it is stopped. To
    grow from a local node to several machines, use `fleet create`.

    To start a cluster by hand, run `serve --cluster a,b,c` on a, the first voter in alphabetical order. That voter sets
    up TLS and tokens, and prints the commands for the other machines.

    A terminal shows promotions, failures and warnings. A file or a pipe receives all log records, in logfmt.

    Order of precedence: flags, RINGRIFT_... environment variables, the configuration file, defaults.

    If the disk is full, read-only or inaccessible, the node does not exit. It waits and resumes automatically.

    The exit code is 0 after a clean shutdown. Code 2 means that the node could not start; the error on stderr explains
    what to change. Code 70 means that the node stopped itself, and a restart will not fix the cause. Code 75 asks for a
    restart, because the node's voters now belong to another cluster, its disk did not respond during a restart, or an
    ephemeral node could not complete its handover.
    """
    from ringrift_cluster.config.ephemeral import has_inherited_temporary_data_dir, keep_temporary_dir_across_restart
    from ringrift_cluster.node.ephemeral_data_dir import claim_data_dir
    from ringrift_cluster.node.local_node import load_config_of_any_node
    from ringrift_cluster.node.process import serve as run_node

    configuration = load_config_of_any_node(settings, config)
    _check_units(configuration, settings, config)
    if configuration.is_data_dir_temporary and not has_inherited_temporary_data_dir(configuration):
        keep_temporary_dir_across_restart(claim_data_dir(configuration))
        configuration = load_config_of_any_node(settings, config)
    raise Exit(run_node(configuration, get_extensions()))


def _check_units(configuration: NodeConfig, flags: dict[str, Any], config_file: Path | None) -> None:
    """Raise SettingsError for a mistaken duration or size of a new node. A node that has worked with it only warns.

    An ephemeral node is new at every start, but its file and its environment may have started many nodes.
    """
    settings = load_node_settings(flags, config_file)
    for name, mistake in settings.unit_mistakes.items():
        is_inherited = configuration.ephemeral and flags.get(name) is None
        if not is_inherited and read_stored_node_id(configuration.data_dir) is None:
            raise SettingsError(f"The node setting {mistake}.")
        print_text(f"warning: {mistake}. Until then, the node uses {describe_node_quantity(settings, name)}.", err=True)


def _build_options_from_node_settings() -> Iterator[inspect.Parameter]:
    """Yield an option for each node setting except secrets, because command lines are visible to all local users."""
    for name, field in Settings.model_fields.items():
        # Treat both `Path | None` and `Annotated[Path, ...] | None` as a path.
        kinds = {field.annotation} | {
            kind for member in get_args(field.annotation) for kind in (member, *get_args(member))
        }
        if SecretStr in kinds:
            continue
        quantity = find_node_quantity(name)
        kind = str if quantity else next((member for member in CONVERTED_TYPES if member in kinds), str)
        flags = FLAGS.get(name, (f"--{name.replace('_', '-')}",))
        metavar = "PID" if name == "exit_with_parent" else quantity and quantity.dimension.upper()
        hidden = name == "fail_on_subscription_failure"
        option = Option(*flags, help=field.description, metavar=metavar, hidden=hidden)
        yield inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[kind | None, option]
        )
    # The start scripts that `fleet install` has written to machines use --config.
    help_text = "Node configuration file (TOML). See `cluster examples node.example.toml`."
    option = Option("--config-file", "--config", help=help_text)
    yield inspect.Parameter(
        "config", inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[Path | None, option]
    )


# The options of a command are read from its signature.
start_node.__signature__ = inspect.Signature([*_build_options_from_node_settings()])  # type: ignore[attr-defined]
app = ServeCommand("serve", start_node)

"""Commands for the machines of the fleet."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit
from msgspec.structs import replace

from executors.text import files as text_files
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    EXIT_NOT_FOUND,
    EXIT_REFUSED,
    EXIT_USAGE,
    CliCall,
    Json,
    Reason,
    fail,
    file_error,
)
from ringrift_cluster.cli.render.format import many
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.fleet import ChangedMachine, Fleet, MachineChange, MachineView, Recommendations
from statemachine.nodes.rentals import STEM, left_alone, may_be_ours
from statemachine.settings import Autoscaling, Machine, Rentals, Rented
from statemachine.settings import codec as settings_codec

app = Group(help="Machines: make a cluster of them, add and update them.")

Parallel = Annotated[int, Option("--max-parallel", help="Machines at a time.", min=1, max=100)]
KeyFile = Annotated[Path | None, Option(help="Private key; else the machine's own, the SSH agent's, or ~/.ssh/id_*.")]
SettingFiles = Annotated[
    list[str] | None, Option("--file", help="A setting with a file of this machine: NAME=PATH; {name} is the node.")
]
AcceptNew = Annotated[
    bool, Option("--accept-new", help="Trust the host keys of machines that have none yet; else you are asked.")
]
Folder = Annotated[
    str,
    Option("--dir", help="The directory on the machines for their nodes; else where each is, or ~/.ringrift-node."),
]
Python = Annotated[str, Option(help="Python 3.11 or newer on the machines; else the first that is found.")]
Extra = Annotated[str, Option(help="Parts of the package, such as workloads (torch) or s3.")]
Names = Annotated[list[str] | None, Option(help="A machine; may be repeated.")]
DryRun = Annotated[bool, Option("--dry-run", help="Show what would be done, and do nothing.")]


class Ignored(msgspec.Struct, frozen=True):
    """A field of the file without a meaning here."""

    field: str
    hosts: int
    reason: str


class Imported(msgspec.Struct, frozen=True):
    """What a file of hosts says, and what it changed."""

    hosts: int
    understood: dict[str, int]
    ignored: list[Ignored]
    remarks: list[str]
    changes: list[ChangedMachine]
    #: changes that the cluster refused, in sentences
    refused: list[str]
    dry_run: bool


@app.command("import")
def import_(
    call: CliCall, file: Annotated[Path, Argument(help="distributed_hosts.yaml")], dry_run: DryRun = False
) -> None:
    """Keep the machines of a hosts file in the log. Imported again, it changes what is different."""
    from ringrift_cluster.fleet import hosts_file, inventory

    try:
        found = hosts_file.read(file.expanduser().read_bytes(), file.name)
    except (OSError, text_files.BadText, hosts_file.BadHosts) as error:
        raise fail(f"{file} cannot be imported: {file_error(error)}", EXIT_USAGE) from error
    known = {view.name: view for view in call.client.fleet().machines}
    level = max(call.client.feature_level().level, 2)
    machines = {name: inventory.known_at(machine, level) for name, machine in found.machines.items()}
    changes = inventory.difference(known, machines, file.name)
    # What the log has of a host that cannot be read stays.
    changes = [one for one in changes if one.change.name not in found.unreadable]
    refused = [] if dry_run else change(call.client, [one.change for one in changes])
    ignored = [Ignored(name, count, why) for name, (count, why) in found.ignored.items()]
    remarks = [*found.remarks, *found.unreadable.values()]
    if machines != found.machines:
        remarks.append(f"feature level {level} has no prices and no hosts to go through; import it again at level 3")
    call.emit(
        Imported(len(found.machines), found.understood, ignored, remarks, changes, refused, dry_run),
        _imported_lines,
    )
    if refused or found.unreadable:
        raise Exit(EXIT_REFUSED)


def change(client: Client, changes: list[MachineChange]) -> list[str]:
    """Change machines; returns a sentence for each that was refused."""
    settled = client.change_machines(changes, by="cli") if changes else []
    return [f"{one.name}: {done.detail}" for one, done in zip(changes, settled, strict=True) if done.code]


def _changed_fields(row: ChangedMachine) -> str:
    return "; ".join(f"{name}: {old or '-'} -> {new or '-'}" for name, (old, new) in row.fields.items())


def _imported_lines(value: Imported) -> Iterable[Printable]:
    yield many(value.hosts, "host")
    yield Table(
        ["field", "hosts", "here"],
        [
            *([name, count, "understood"] for name, count in value.understood.items()),
            *([one.field, one.hosts, f"ignored: {one.reason}"] for one in value.ignored),
        ],
    )
    yield from value.remarks
    if value.changes:
        yield ""
        yield Table.of(value.changes, "machine=change.name change=kind what", {"what": _changed_fields})
    yield from (f"! {sentence}" for sentence in value.refused)
    done = len(value.changes) - len(value.refused)
    yield f"{many(done, 'machine')} {'would be changed' if value.dry_run else 'changed in the log'}"


@app.command("list")
def list_(call: CliCall) -> None:
    """Show machines, and whether their nodes are up. Names nodes that stand for no machine too."""
    call.emit(call.client.fleet(), _fleet_lines)


def _fleet_lines(value: Fleet) -> Iterable[Printable]:
    yield Table.of(
        value.machines,
        "machine=name node release status=machine.status role gpu=machine.gpu address=machine.address "
        "note=machine.note",
        {
            "node": lambda row: row.state if row.node_id in ("", row.name) else f"{row.state} as {row.node_id}",
            "role": lambda row: "voter" if row.votes else row.machine.role,
        },
    )
    if machines := value.unknown_machines:
        yield (
            f"{len(machines)} rented machines are not in the log, and cost money: {', '.join(machines)}; "
            f"`ringrift-node fleet terminate {machines[0]}` ends one, if no other cluster uses it"
        )
    if value.unknown:
        yield f"{len(value.unknown)} nodes that no machine is known for: {', '.join(value.unknown)}"
    if missing := [row.name for row in value.machines if row.state == "no node"]:
        yield f"`ringrift-node fleet install {missing[0]}` installs a node where there is none"
    up = sum(row.state.startswith("up") for row in value.machines)
    drained = sum(row.state == "up, drained" for row in value.machines)
    yield f"{up} up of {len(value.machines)} machines" + (f", {drained} of them drained" if drained else "")


@app.command("create")
def create(
    hosts: Annotated[
        list[str],
        Argument(help="A voter: [NAME=][USER@]ADDRESS[:PORT] as `ssh` takes it. Name three or five, or one to try it."),
    ],
    known: Annotated[
        Path | None, Option("--hosts", help="A hosts file, for voters that are named without one.")
    ] = None,
    cluster: Annotated[
        str, Option(help="NAME=ADDRESS:PORT of each voter, where they reach each other elsewhere than you them.")
    ] = "",
    set_: Annotated[list[str] | None, Option("--set", help="A setting of each voter: NAME=VALUE.")] = None,
    extra: Extra = "",
    folder: Folder = "",
    python: Python = "",
    key_file: KeyFile = None,
    accept_new: AcceptNew = False,
    as_json: Json = False,
) -> None:
    """Make a cluster on machines that have none.

    Installs voters over SSH, with certificates, tokens and services. It may be repeated: it does what is missing, and
    never replaces a cluster.
    """
    from ringrift_cluster.cli.commands.fleet.create import create_cluster
    from ringrift_cluster.cli.commands.fleet.install import access

    create_cluster(
        hosts,
        access(folder, python, key_file),
        accept_new=accept_new,
        known=known,
        cluster=cluster,
        settings=set_ or [],
        extra=extra,
        as_json=as_json,
    )


@app.command("install")
def install(
    call: CliCall,
    hosts: Annotated[
        list[str], Argument(help="A machine that the log knows, or [NAME=][USER@]ADDRESS[:PORT] as `ssh` takes it.")
    ],
    to: Annotated[str, Option(help="A wheel, or a commit of this checkout; else the code of this command.")] = "",
    extra: Extra = "",
    cluster: Annotated[str, Option(help="The voters, for a cluster that does not run yet; else those that vote.")] = "",
    set_: Annotated[list[str] | None, Option("--set", help="A setting of the node: NAME=VALUE.")] = None,
    file: SettingFiles = None,
    max_parallel: Parallel = 10,
    folder: Folder = "",
    python: Python = "",
    key_file: KeyFile = None,
    accept_new: AcceptNew = False,
) -> None:
    """Install nodes over SSH. Starts them and waits until they are ready; it may be repeated.

    Exit code 0: all are ready. 1: some are not.
    """
    from ringrift_cluster.cli.commands.fleet.install import access, install_nodes

    install_nodes(
        call,
        hosts,
        access(folder, python, key_file),
        accept_new=accept_new,
        to=to,
        extra=extra,
        cluster=cluster,
        settings=set_ or [],
        files=file or [],
        max_parallel=max_parallel,
    )


@app.command("update")
def update(
    call: CliCall,
    to: Annotated[str, Option(help="A wheel, or a commit of this checkout; else the code of this command.")] = "",
    restart: Annotated[
        bool, Option("--restart", help="Restart nodes into it; else it waits for their next restart.")
    ] = False,
    dry_run: DryRun = False,
    max_parallel: Parallel = 10,
    only: Names = None,
    skip: Names = None,
    file: SettingFiles = None,
    folder: Folder = "",
    python: Python = "",
    key_file: KeyFile = None,
    accept_new: AcceptNew = False,
    ready_s: Annotated[float, Option(help="How long a node may take until it is ready.", min=1)] = 120.0,
) -> None:
    """Bring a release to all nodes. Followers get it in parallel, then voters one at a time; jobs go on.

    Where the release does not work, the node goes back to its last one. Exit code 0: every machine has it that was not
    left out. 1: some do not.
    """
    from ringrift_cluster.cli.commands.fleet.install import access
    from ringrift_cluster.cli.commands.fleet.update import update_nodes

    update_nodes(
        call,
        access(folder, python, key_file),
        accept_new=accept_new,
        to=to,
        restart=restart,
        dry_run=dry_run,
        max_parallel=max_parallel,
        only=only or [],
        skip=skip or [],
        files=file or [],
        ready_s=ready_s,
    )


@app.command("scaling")
def scaling(
    call: CliCall,
    retry: Annotated[str, Option(help="Rent this type again, although no node joined from its last machines.")] = "",
) -> None:
    """Show what autoscaling would do now, and why."""
    if retry:
        _retry(call.client, retry)
    call.emit(call.client.scaling(), _scaling_lines)


def _retry(client: Client, kind: str) -> None:
    """Forget the failures of a type; exits with a sentence when it has none."""
    row = client.setting("rentals")
    rentals = msgspec.json.decode(bytes(row.value), type=Rentals)
    if kind not in left_alone(rentals):
        known = ", ".join(left_alone(rentals)) or "none"
        raise fail(f"{kind!r} is no type that is left alone; those are: {known}", EXIT_NOT_FOUND)
    failures = {name: count for name, count in rentals.failures.items() if name != kind}
    value = msgspec.Raw(settings_codec.encode(replace(rentals, failures=failures)).encode())
    client.change_setting("rentals", value, expected_version=row.version, by="cli")


def _scaling_lines(value: Recommendations) -> Iterable[Printable]:
    yield f"{value.nodes} nodes take work, {value.coming} machines are on their way, {value.waiting} items wait"
    if value.cents_in_30_days:
        yield (
            f"rented machines cost {value.cents_an_hour} cents an hour, {value.cents_in_24_hours} in the last 24 hours "
            f"and {value.cents_in_30_days} in the last 30 days"
        )
    yield value.does or value.because


@app.command("terminate")
def terminate(call: CliCall, machine: Annotated[str, Argument(help="The machine.")], reason: Reason = "") -> None:
    """Have autoscaling end a machine. It may also be one that it did not rent, or that only the provider knows.

    Its node gets no new work; it ends when no job and no file is left that is nowhere else.
    """
    view = _known(call.client, machine, unless_rented=True)
    rented = view.machine.rented or Rented(type=view.machine.provider)
    told = replace(view.machine, rented=replace(rented, ending=reason or "an operator gave it back"))
    if refused := change(call.client, [MachineChange(machine, told, view.version)]):
        raise fail(refused[0], EXIT_REFUSED)
    policy = msgspec.json.decode(bytes(call.client.setting("autoscaling").value), type=Autoscaling)
    acts = policy.enabled and policy.provider and not policy.dry_run
    when = "once it is empty" if acts else "once autoscaling is turned on"
    call.emit({"ending": machine}, lambda _: [f"{machine} ends {when}"])


def _known(client: Client, machine: str, *, unless_rented: bool = False) -> MachineView:
    """Exits with a sentence when there is no such machine, or none that the provider may have for this cluster."""
    for view in client.fleet().machines:
        if view.name == machine:
            return view
    if unless_rented and machine.startswith(STEM):
        if may_be_ours(machine, client.status().cluster_id):
            return MachineView(machine, Machine(), 0, "", "", "", False)
        raise fail(f"{machine} belongs to another cluster by its name; end it there, or at the provider", EXIT_REFUSED)
    raise fail(f"no machine {machine!r} is known; see `ringrift-node fleet list`.", EXIT_NOT_FOUND)


@app.command("remove")
def remove(call: CliCall, machine: Annotated[str, Argument(help="The machine.")]) -> None:
    """Remove a machine from the log. Its node is not touched."""
    if refused := change(call.client, [MachineChange(machine, None, _known(call.client, machine).version)]):
        raise fail(refused[0], EXIT_REFUSED)
    call.emit({"removed": machine}, lambda _: [f"{machine} is no machine of the fleet any more"])

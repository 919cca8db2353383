"""Commands that put to use each feature that is newer than the released command lines, for the tests of backups."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

import httpx
from msgspec import Struct
from msgspec.structs import fields

from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.snapshot_store import load_snapshot, write_snapshot
from statemachine.commands.jobs import CompleteJob, FailJob, LossFile, ReplaceLateJob
from statemachine.commands.peers import DrainGpu, LeavePeer
from statemachine.commands.work import AddWork, ClaimWork, PlaceWork
from statemachine.schema import TABLE_LEVELS, TABLES
from statemachine.settings import Controller
from statemachine.settings import codec as settings_codec
from statemachine.snapshot_format import build_header, freeze_state
from statemachine.state import State
from statemachine.versioned_structs import SinceLevel, read_field_default
from tests.support.expiring_details import build_cluster_with_expired_details
from tests.support.node_processes import NodeProcess
from tests.support.state_machine import change_setting, join_node
from tests.support.waiting import wait_until

LEVEL_OF_0_7 = 7
#: For a rule that changes only what nodes do, and leaves no new kind of row or value in the state.
STORES_NOTHING = ""
#: For a rule whose data `propose_reports_of_bad_machines` leaves.
NEEDS_BAD_MACHINE = ""
#: For a rule whose data `add_rows_of_old_cluster` leaves.
NEEDS_OLD_CLUSTER = ""

#: By rule of `statemachine.feature_levels`, a shell command that leaves the rule's data in the state.
COMMANDS_BY_RULE = {
    "VOTER_BUCKET_UPLOADS": STORES_NOTHING,
    "SINGLE_REQUEST_UPLOADS": STORES_NOTHING,
    "LARGE_SETTINGS": """
        ringrift-node settings set template/large "$(python -c 'import json
print(json.dumps({"argv": ["true"], "env": {f"V{n}": "x" * 4000 for n in range(20)}}))')"
    """,
    "MACHINE_TOKEN_EVICTION": """
        ringrift-node cluster tokens add gone --scope node --node gone --out gone.token
        ringrift-node cluster tokens revoke gone
        count=$(ringrift-node state dump --table tokens --json | query 'len(value["tables"]["tokens"])')
        ringrift-node settings change limits tokens=$count
        ringrift-node cluster tokens add new --scope node --node new --out new.token
        ringrift-node settings change limits tokens=20000
    """,
    "TEMPLATE_PACES": """
        ringrift-node settings set template/paced '{"argv": ["sh", "-c", "until [ -e '$HOME/end' ]; do sleep 1; done"]}'
        add_single_attempt paced paced
        retry has_row jobs 'row["work"] == "paced" and row.get("progress_at_ms")'
        touch end
        retry has_row paces '"paced" in key.split()'
    """,
    **dict.fromkeys(("LATE_JOBS", "OUTAGE_RECORDS", "OUTPUT_DURATIONS", "LOSS_CURVE_FILES"), NEEDS_BAD_MACHINE),
    "JOB_TIME_SUMS": NEEDS_OLD_CLUSTER,
    "EXPIRING_DETAILS": "ringrift-node settings change retention expire_details=true",
    "BOUNDED_DEPTH": STORES_NOTHING,
    "MATURE_GATES": "ringrift-node configs set connect-four gate.mature_games=10000",
}

#: Stores a project and its models, with the fields of level 7 that 0.6.0 refuses in settings and pinned templates.
BASE_COMMAND = """
    disable_controllers population promotion validation watch rating audits training
    sed -i '/^.evaluation.$/a stdio = "files"' connect-four/ringrift.toml
    ringrift-node pause
    ringrift-node projects add connect-four --no-try
    ringrift-node settings change retention pipeline_items=100000
    for n in 1 2; do echo $n > model.json; ringrift-node models add connect-four model.json; done
    ringrift-node models promote connect-four g1 --reason first
    ringrift-node tests start connect-four g2 g1
    ringrift-node resume
"""


def propose_reports_of_bad_machines(voter: NodeProcess) -> None:
    """Let a late job lose against its replacement and drain a GPU, on two nodes that have no process."""

    def read_table(name: str) -> dict[str, Any]:
        return voter.get("/state/dump")["tables"][name]

    def switch_controller(name: str, *, enabled: bool) -> None:
        voter.propose(change_setting(f"controller/{name}", Controller(enabled=enabled)))

    # Only the cluster can create an item of the pipeline.
    switch_controller("placement", enabled=False)
    switch_controller("population", enabled=True)
    work = wait_until(lambda: next((name for name in read_table("work") if "selfplay" in name), ""), "self-play")
    switch_controller("population", enabled=False)
    nodes = ("slow", "fast")
    voter.propose(*(join_node(name, gpus=1, address=voter.url) for name in nodes), PlaceWork(work, "slow", 1))
    late_job, replacement = f"{work}.1", f"{work}.2"
    fence = read_table("jobs")[late_job]["fence"]
    voter.propose(ReplaceLateJob(late_job, fence, "it is late"), PlaceWork(work, "fast", 1))
    voter.propose(
        CompleteJob(replacement, read_table("jobs")[replacement]["fence"], counts={"games": 1}, output_ms=1),
        DrainGpu("slow", "gpu0", True, "jobs fail", is_automatic=True),
        *(LeavePeer(name, 1) for name in nodes),
    )
    # No reachable node has these curves, so all command lines select the same files for a backup.
    voter.propose(AddWork("curves", "training", max_attempts=1), ClaimWork("curves", "trainer", ("training",)))
    fence = read_table("jobs")["curves.1"]["fence"]
    voter.propose(FailJob("curves.1", fence, "user", "it diverged", loss_file=LossFile("1" * 64, 1)))


def add_rows_of_old_cluster(voter: NodeProcess) -> None:
    """Restart the only voter with the rows that a week leaves, which come from a cluster in virtual time."""
    headers = httpx.get(f"{voter.url}/feed/backup", headers=voter.headers).raise_for_status().headers
    voter.terminate()
    path = DataDir(voter.folder).snapshots_dir / f"{headers['ringrift-index']}-{headers['ringrift-term']}.snap"
    header, machine = load_snapshot(path)
    old_tables = build_cluster_with_expired_details().state.tables
    for name in ("work", "jobs", "job_times", "models", "gauntlets", "matches", "standings"):
        machine.state.tables[name].update(old_tables[name])
    frozen = freeze_state(machine)
    write_snapshot(path, frozen, build_header(frozen, header.cluster_id, header.voters))
    voter.start()
    wait_until(lambda: voter.get("/status")["ready"], "the voter to be ready")


def list_unused_additions(state: State, level: int) -> set[str]:
    """Return the tables, setting groups and stored fields above a feature level of which a state has no example."""
    used_groups = {name.partition("/")[0] for name in state.settings}
    unused = {name for name, since in TABLE_LEVELS.items() if since > level and not state.tables[name]}
    unused |= {name for name, since in settings_codec.GROUP_LEVELS.items() if since > level} - used_groups
    declared_fields = set(_iter_later_fields(tuple[*TABLES.values(), *settings_codec.GROUPS.values()], level))
    settings = [settings_codec.decode_setting_json(row.name, row.value) for row in state.settings.values()]
    return unused | (declared_fields - set(_iter_set_fields([state.tables, settings])))


def _iter_later_fields(hint: Any, level: int) -> Iterator[str]:
    if not (isinstance(hint, type) and issubclass(hint, Struct)):
        for part in get_args(hint):
            yield from _iter_later_fields(part, level)
        return
    for name, field_hint in get_type_hints(hint, include_extras=True).items():
        if any(isinstance(part, SinceLevel) and part.level > level for part in get_args(field_hint)):
            yield f"{hint.__name__}.{name}"
        yield from _iter_later_fields(field_hint, level)


def _iter_set_fields(value: object) -> Iterator[str]:
    if isinstance(value, Struct):
        for info in fields(value):
            if (field_value := getattr(value, info.name)) != read_field_default(info):
                yield from (f"{kind.__name__}.{info.name}" for kind in type(value).__mro__)
                yield from _iter_set_fields(field_value)
    elif isinstance(value, dict | tuple | list):
        for element in value.values() if isinstance(value, dict) else value:
            yield from _iter_set_fields(element)

"""The cluster and the files that the command lines in `cases` refer to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from executors.engines.positions import Position
from ringrift_cluster.api.examples import build_example_response
from ringrift_cluster.protocol.admin import ShuttingDown
from ringrift_cluster.protocol.doctor import DoctorReport
from ringrift_cluster.protocol.fleet import Recommendations
from ringrift_cluster.protocol.games import Played, ShownGame
from ringrift_cluster.protocol.jobs import JobLosses
from ringrift_cluster.protocol.relay import RelayStatus
from ringrift_cluster.protocol.voters import Transferred, VotersChanged
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import CancelWork, ClaimWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu, Output, PeerFacts
from tests.ringrift_cluster.cli.option_effects.sandbox import URL, Sandbox, open_sandbox
from tests.support.fleet import Fleet
from tests.support.sweep_steps import add_lines

WAIT_FOR_FIRST_JOB = "ringrift_cluster.cli.commands.projects.add:wait_for_first_job"
FILES = {
    "token": "another-token",
    "model.bin": "weights",
    "other.bin": "other weights",
    "games.jsonl": '{"moves": [1]}\n',
    "more.txt": "1 2 3\n",
    "lines.txt": "true\n",
    "items.jsonl": '{"work_type": "fit", "params": {"x": 3}}\n',
    "search.json": '{"space": {"x": {"low": 1, "high": 2}}}',
    "template.json": '{"argv": ["echo", "{x}", "{y}"], "defaults": {"x": "1", "y": "1"}, "summary": "(?P<loss>.)"}',
    "hosts.yaml": "hosts:\n  m1:\n    ssh_host: m1.invalid\n",
    "other-hosts.yaml": "hosts:\n  m2:\n    ssh_host: m2.invalid\n",
    "node.toml": "",
}
GAMES_DIGEST = sha256(FILES["games.jsonl"].encode()).hexdigest()
SETUP = (
    "settings set template/echo @template.json",
    "settings set template/unused @template.json",
    "settings set controller/selfplay {}",
    "init project",
    "projects add project --no-try --config solo",
    "models add solo model.bin",
    "models promote solo g1",
    "games add solo games.jsonl",
    "init spare",
    "projects add spare --no-try --config gone",
    "configs delete gone --yes --stop",
    "tests start connect4_2p g1 g0 --id ab",
    "tournament start connect4_2p g1 g0 --id cup",
    "search start --file search.json --id tune",
    "branch start connect4_2p wide weight=2",
    """settings set autoscaling '{"enabled": true, "provider": ["true"]}'""",
    "fleet import hosts.yaml",
    "cluster tokens add joiner --scope join",
    "cluster certs init --dir ca",
    "cluster certs issue n1 --dir ca",
    "work add probe solo --id done --priority 3",
    """work add --config solo --file '{"work_type": "probe", "work_id": "failed", "priority": 2, "max_attempts": 1}'""",
    "work add probe solo --id claimed --priority 1",
    "work add probe solo --id queued --priority 0",
    "work add probe solo --id cancelled --priority 0",
    "work cancel cancelled",
    "work add finished --id finished",
    "work add ended --id ended",
    "settings change machine/a price_per_hour=1",
)


def build_example(kind: type, **fields: object) -> Any:
    example: Any = build_example_response(kind, ())
    return replace(example, **fields)


def _build_fixed_responses() -> dict[str, object]:
    return {
        "/admin/doctor": build_example(DoctorReport, healthy=True),
        "/admin/election/start": build_example(Transferred),
        "/admin/(restart|shutdown)": build_example(ShuttingDown),
        "/admin/voters/.*": build_example(VotersChanged),
        "/autoscale/recommendations": build_example(Recommendations),
        "/games/[0-9a-f]{64}": build_example(ShownGame, positions=(build_example(Position, ply=0),) * 3),
        "/games/play": build_example(Played),
        "/jobs/.*/log": 7,  # Serves as a log, and as the offset of its last lines.
        "/jobs/.*/losses": build_example(JobLosses),
        "/relay/status": build_example(RelayStatus),
    }


def _claim_and_finish_items(sandbox: Sandbox) -> None:
    sandbox.voter.commit_commands(ClaimWork("claim", "worker", ("probe",), limit=3))
    for sweep in ("first", "second"):
        sandbox.voter.commit_commands(add_lines(1, work_type=sweep), CancelWork(f"{sweep}-1"))
    sandbox.voter.commit_commands(ClaimWork("types", "worker", ("finished", "ended"), limit=2))
    jobs = sandbox.voter.machine.state.jobs
    output = Output("games.jsonl", GAMES_DIGEST, len(FILES["games.jsonl"]), "file")
    sandbox.voter.commit_commands(
        CompleteJob("done.1", jobs["done.1"].fence, outputs=(output,)),
        *(CompleteJob(name, jobs[name].fence, outputs=(output,)) for name in ("finished.1", "ended.1")),
        FailJob("failed.1", jobs["failed.1"].fence, "invalid", "no such game", 1),
    )


@contextmanager
def open_prepared_sandbox(directory: Path) -> Iterator[Sandbox]:
    """Yield a sandbox in which connect4_2p has two generations, and the files of the config `solo` are stored."""
    fleet = Fleet(peers=2)
    while not any(model.status == "former" for model in fleet.state.models.values()):
        fleet.run_round()
    facts = PeerFacts(cpu_slots=4, gpus=(Gpu("GPU-0"),), feature_level=SUPPORTED_FEATURE_LEVEL)
    fleet.apply(JoinPeer("a", 1, "boot", "voter", URL, facts))
    with open_sandbox(directory, fleet.machine) as sandbox:
        for name, content in FILES.items():
            Path(name).write_text(content)
        sandbox.fixed_responses = _build_fixed_responses()
        with sandbox.stub_functions({WAIT_FOR_FIRST_JOB: None}):
            sandbox.prepare(*SETUP)
        _claim_and_finish_items(sandbox)
        sandbox.prepare("cluster backup state.bak --state-only")
        sandbox.prepare("cluster restore state.bak --data-dir stopped --cluster n1=127.0.0.1:2")
        yield sandbox

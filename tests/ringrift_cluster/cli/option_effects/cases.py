"""The modes of each command, sample values of the options, and the options that may have no effect.

A mode is a command line that succeeds: arguments, and options in the form `--flag` or `--flag=value`. List one mode for
each branch of a command that an argument or several options select. The test combines single options by itself.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import Mock

from executors.storage.metadata import ArtifactMetadata
from ringrift_cluster.cli.commands.orphan_survey import OrphanedFile, OrphanSurveyResult
from ringrift_cluster.fleet.drain import DrainProgress
from ringrift_cluster.protocol.doctor import DoctorReport
from ringrift_cluster.protocol.orphans import ClaimedBucket, PurgedOrphans
from ringrift_cluster.protocol.outputs import Downloaded
from tests.ringrift_cluster.cli.option_effects.cluster import GAMES_DIGEST, WAIT_FOR_FIRST_JOB, build_example
from tests.ringrift_cluster.cli.option_effects.sandbox import CALL, STOP


class Case:
    """`samples` replace those of SAMPLES. `stubs` replace the functions that start programs or log in to machines.

    `undelivered` are modes whose write the cluster of the sandbox would refuse. Only their request is compared.
    """

    def __init__(
        self, *modes: str, undelivered: Sequence[str] = (), samples: str = "", stubs: Mapping[str, object] | None = None
    ) -> None:
        self.modes = modes if modes or undelivered else ("",)
        self.undelivered = undelivered
        self.samples = dict(word.split("=", 1) for word in samples.split())
        self.stubs = stubs or {}


#: Flags, numbers and choices get a value automatically, and any other option gets the text `sample`.
SAMPLES = {
    "--api": "http://127.0.0.1:2",
    "--token-file": "token",
    "--output": "json",
    "--config": "connect4_2p",
    "--node": "node-0",
    "--param": "y=5",
    "--input": "data=model.bin",
    "--template": "echo",
    "--needs": "cpu_slots=2",
    "--project": "project",
    "--set": "labels=fast",
    "--since": "1h",
    "--limit": "2",
    "--expires-s": "1h",
    "--timeout": "0s",
    "--after-generations": "3",
    "--after-cost": "3",
    "--pause-after": "3h",
    "--pause-after-generations": "3",
    "--pause-after-cost": "3",
}

_COMMANDS = "ringrift_cluster.cli.commands"
_FLEET = "ringrift_cluster.extensions.ssh_fleet"
_CLIENT = "ringrift_cluster.client.client:Client"
C4 = "--config=connect4_2p"
INITIAL = "initial-connect4_2p-0"
SOLO = "--config=solo"


def _build_fleet_stubs(*workflows: str) -> dict[str, object]:
    stubs: dict[str, object] = {
        f"{_FLEET}.commands.options:SshOptions.build_runner": None,
        f"{_FLEET}.commands.node_options:build_voter_install_spec": None,
    }
    return stubs | {f"{_FLEET}.{name}": STOP for name in workflows}


_ORPHAN = OrphanedFile("ab" * 32, 1, 0, ("a",), ArtifactMetadata("other"))
_ORPHAN_STUBS = {
    f"{_COMMANDS}.orphans:_filter_orphans": CALL,
    f"{_COMMANDS}.orphans:survey_orphans": OrphanSurveyResult([_ORPHAN], {"a": "a"}),
    f"{_CLIENT}.purge_orphans": build_example(PurgedOrphans, digests=[_ORPHAN.digest]),
}
_CERTIFICATE_STUBS = {f"{_COMMANDS}.certs:{name}": CALL for name in ("create_ca_files", "revoke_certificates")}
_TRIAL_STUBS = {
    "executors.agent.interactive.trial:Trial.__init__": CALL,
    "executors.agent.interactive.trial:Trial.run": STOP,
}
_SELECTION_STUBS = {f"{_COMMANDS}.job_actions:_select_items": CALL}
_QUORUM_STUBS = {f"{_COMMANDS}.node_shutdown:_check_quorum_without_voter": None}
_TRIAL = SimpleNamespace(folder=SimpleNamespace(path=""), rendered=SimpleNamespace(argv=(), cwd=""), env={})
_RERUN_STUBS = {
    f"{_COMMANDS}.rerun.code:find_local_project": None,
    f"{_COMMANDS}.rerun.command:_prepare_trial": _TRIAL,
    f"{_COMMANDS}.rerun.command:_debug_program": STOP,
    f"{_COMMANDS}.rerun.running:format_shell_command": "true",
    f"{_COMMANDS}.rerun.running:run_with_live_output": STOP,
}
_JOIN_STUBS = {
    f"{_COMMANDS}.join_command:extract_certificates": "certificate",
    f"{_COMMANDS}.join_command:JoinValue": SimpleNamespace(encode=lambda: "value"),
    "ringrift_cluster.client.client:_create_tls_context": None,
    "ringrift_cluster.cli.core.context:CliContext.ca_certificate_path": Path("ca/ca.crt"),
}
_REGISTRATION_STUBS = {
    "ringrift_cluster.cli.commands.projects.registration:ProjectRegistration.__init__": CALL,
    f"{_COMMANDS}.projects.add:run_trials": [],
    WAIT_FOR_FIRST_JOB: None,
}

CASES = {
    "train": Case("othello", "project", stubs={f"{_COMMANDS}.train.session:run_training_session": STOP}),
    "demo": Case(stubs={"ringrift_cluster.extensions.demo.session:run_demo": STOP}),
    "serve": Case(stubs={"ringrift_cluster.node.local_node:load_config_of_any_node": STOP}),
    "init": Case("new"),
    "projects add": Case(
        "project --config=solo", samples="--python=/bin/sh --project=other", stubs=_REGISTRATION_STUBS
    ),
    "projects update": Case("project", samples="--project=spare", stubs=_REGISTRATION_STUBS),
    "projects list": Case(),
    "projects show": Case("project"),
    "projects versions": Case("", "project"),
    "projects use": Case("newest --project=project"),
    "projects schema": Case(),
    "projects try": Case("echo", "echo --node=node-0", "echo --dry-run", "@template.json", stubs=_TRIAL_STUBS),
    "projects delete": Case("spare --yes", "spare --dry-run"),
    "status": Case(),
    "dashboard": Case(stubs={f"{_COMMANDS}.dashboard:find_browser_launcher": None}),
    "configs list": Case(),
    "configs get": Case(C4, f"{C4} weight"),
    "configs set": Case(undelivered=[f"{C4} weight=3"]),
    "configs show": Case("", C4),
    "configs create": Case(
        "new --from=solo",
        "new --openspiel=hex",
        samples="--from=solo",
        stubs={
            "ringrift_cluster.extensions.learner.create_config:_measure_game": None,
            "ringrift_cluster.extensions.learner.game_module:pack_and_check_module": nullcontext(Mock(name="game")),
            "ringrift_cluster.extensions.learner.create_config:_create_openspiel_config": STOP,
        },
    ),
    "configs copy": Case(f"{C4} new"),
    "configs pause": Case(C4, f"{C4} --after=3h", samples="--after=3h"),
    "configs resume": Case(C4),
    "configs schedule": Case("", "--nodes-for=training"),
    "configs delete": Case("--config=hex8_3p --yes --stop", "--config=hex8_3p --dry-run"),
    "models list": Case(samples="--status=former"),
    "models show": Case(f"{C4} g0"),
    "models pin": Case(f"{C4} g0"),
    "models unpin": Case(f"{C4} g0"),
    "models reproduce": Case(f"{C4} g1"),
    "models get": Case(SOLO, f"{SOLO} --out=-"),
    "models add": Case(f"{SOLO} other.bin", "unknown other.bin --force"),
    "models promote": Case("--config=square8_2p g1"),
    "models rollback": Case(C4, f"{C4} g0"),
    "models export": Case(
        SOLO,
        "./model.bin",
        stubs={
            "ringrift_cluster.extensions.learner.export_model:_convert_model": "ONNX",
            "pathlib:Path.read_bytes": b"onnx",
        },
    ),
    "elo": Case("", "--history"),
    "losses": Case(C4, f"{C4} --csv", f"{C4} --out=losses.csv", f"{C4} --tensorboard=runs"),
    "games get": Case(
        SOLO, f"{SOLO} --out=-", stubs={f"{_CLIENT}.download_games": build_example(Downloaded, missing=[])}
    ),
    "games play": Case(C4),
    "games remove": Case(f"{SOLO} games.jsonl", undelivered=[f"{SOLO} --node=node-0 --yes"]),
    "games add": Case(f"{SOLO} more.txt --games=2"),
    "games list": Case("", SOLO, samples=f"--after={GAMES_DIGEST}"),
    "games show": Case(C4),
    "pause": Case("", C4, f"{C4} --after=3h", samples="--after=3h"),
    "resume": Case("", C4),
    "run": Case("true", "true --detach", samples="--env=A=1 --timeout=1h"),
    "jobs list": Case("", "--since=1h", stubs={f"{_COMMANDS}.jobs:_fetch_jobs_since": CALL}),
    "jobs show": Case("done.1"),
    "jobs cancel": Case(
        "queued", "--all --yes", "--type=probe --yes", samples="--config=solo --type=probe", stubs=_SELECTION_STUBS
    ),
    "jobs dismiss": Case("failed", "connect4_2p", "--all", "--type=probe"),
    "jobs rerun": Case(INITIAL, f"{INITIAL} --dry-run", f"{INITIAL} --pdb", stubs=_RERUN_STUBS),
    "jobs retry": Case(
        "failed",
        "--all",
        "--type=probe",
        samples="--config=solo --type=probe --status=cancelled",
        stubs=_SELECTION_STUBS,
    ),
    "logs": Case(
        "done",
        "done --follow",
        samples="--stream=stderr",
        stubs={f"{_COMMANDS}.jobs:_find_gang_job_id_by_rank": "done.1"},
    ),
    "why": Case("node-0", "queued", "ab", "connect4_2p"),
    "events": Case("", "--follow", samples="--kinds=promoted"),
    "work get": Case("done", "done games.jsonl --out=-", "--type=finished", samples="--type=ended"),
    "work add": Case(
        "probe",
        "--file=items.jsonl",
        "probe --config=connect4_2 --force",
        "sweep --each=lines.txt",
        samples="--depends-on=queued --file=items.jsonl --each=lines.txt --timeout=1h",
    ),
    "work list": Case(samples="--status=failed --after=queued"),
    "work wait": Case("--type=finished", samples="--type=ended", stubs={f"{_CLIENT}.wait_for_work": STOP}),
    "work show": Case("done"),
    "work cancel": Case("queued"),
    "work delete": Case("--type=first --yes", "--type=first --dry-run", samples="--type=second"),
    "work retry": Case("failed"),
    "templates list": Case(),
    "templates show": Case("echo"),
    "templates delete": Case("unused --yes", "unused --dry-run"),
    "tests list": Case(),
    "tests show": Case("", "ab"),
    "tests start": Case(
        f"{C4} g1 g0",
        f"{C4} g1 g0 --wait",
        f"{C4} g1 g0 --sprt=0,2",
        f"{C4} g1 g0 --sprt=0,2,0.1,0.1",
        f"{C4} g1 g0 --fixed",
        "--config=square8_2p --gating",
        f"{C4} g1@gumbel-mcts:8 g0",
        f"{SOLO} g1 random",
        samples="--sprt=0,2 --games=20 --confidence=0.9 --referee=newest --param=simulations=4",
    ),
    "tests wait": Case("ab --timeout=0s"),
    "tests cancel": Case("ab"),
    "tests games": Case("ab", stubs={f"{_CLIENT}.download_games": build_example(Downloaded, missing=[])}),
    "tournament start": Case(
        f"{C4} g1 g0",
        f"{C4} g1 g0 --format=swiss",
        undelivered=[f"{C4} g1 g0"],
        samples="--format=swiss --games=4 --param=simulations=4",
    ),
    "tournament show": Case("", "cup"),
    "tournament list": Case(samples="--status=running"),
    "tournament cancel": Case("cup"),
    "tournament ssh start": Case(undelivered=["run --board=hex8 --tiers=D1-D2"]),
    "tournament ssh show": Case(),
    "tournament ssh list": Case(),
    "tournament ssh cancel": Case(undelivered=["run"]),
    "matches list": Case("", C4, samples="--player=random"),
    "matches void": Case(undelivered=["--node=node-0", "match"]),
    "matches nodes": Case(),
    "branch start": Case(f"{C4} new weight=3", undelivered=[f"{SOLO} new"], samples="--gpu-hours=2"),
    "branch population": Case(f"{C4} --vary=weight=1..9 --gpu-hours=8"),
    "branch list": Case(),
    "branch show": Case(C4, f"{C4} wide"),
    "branch promote": Case(f"{C4} wide"),
    "branch rollback": Case(undelivered=[f"{C4} wide"]),
    "branch cancel": Case(f"{C4} wide"),
    "branch wait": Case(f"{C4} wide --timeout=0s"),
    "search start": Case(
        "--space=x=1..2",
        "--space=x=1..2 --template=echo --measure=loss",
        "--file=search.json",
        C4,
        undelivered=[f"{C4} --space=x=1..2 --base=champion"],
        samples="--target=1 --population-size=8 --file=search.json --space=x=1..2",
    ),
    "search list": Case(),
    "search show": Case("", "tune"),
    "search report": Case(undelivered=["tune 0 0 1"]),
    "search cancel": Case("tune"),
    "search apply": Case(undelivered=["tune template/echo"]),
    "nodes list": Case(),
    "nodes show": Case("node-0"),
    "nodes drain": Case(
        "node-0",
        "a --monitor",
        "node-0 --stop-jobs",
        samples="--deadline=1h",
        stubs={f"{_COMMANDS}.nodes:watch_drain": [DrainProgress("a", (), 0)]},
    ),
    "nodes undrain": Case("node-0"),
    "nodes readmit": Case(undelivered=["node-0"]),
    "nodes restart": Case("", "a", stubs=_QUORUM_STUBS),
    "nodes shutdown": Case("", "a", stubs=_QUORUM_STUBS),
    "nodes retire": Case(undelivered=["node-0"]),
    "nodes gpus list": Case(),
    "nodes gpus drain": Case("a GPU-0"),
    "nodes gpus undrain": Case("a GPU-0"),
    "nodes join-command": Case("", "--env", "--start-command", samples="--expires=1h", stubs=_JOIN_STUBS),
    "fleet import": Case("other-hosts.yaml"),
    "fleet list": Case(),
    "fleet create": Case("m1", stubs=_build_fleet_stubs("commands.create:run_create_command")),
    "fleet install": Case("m1", stubs=_build_fleet_stubs("commands.install:run_install_command")),
    "fleet update": Case("", "--restart", stubs=_build_fleet_stubs("commands.update:run_update_command")),
    "fleet start": Case("", "m1", stubs=_build_fleet_stubs("workflows.start_stop:start_nodes")),
    "fleet stop": Case("m1", "--all", stubs=_build_fleet_stubs("workflows.start_stop:stop_nodes")),
    "fleet add-voter": Case(
        "m1",
        stubs=_build_fleet_stubs("workflows.voters:add_or_replace_voter")
        | {f"{_FLEET}.workflows.voter_address:find_address_change": None},
    ),
    "fleet replace-voter": Case("a", "a m1", stubs=_build_fleet_stubs("workflows.voters:add_or_replace_voter")),
    "fleet renew-certs": Case("", "m1", stubs=_build_fleet_stubs("workflows.certificates:renew_certificates")),
    "fleet restore": Case("state.bak", stubs=_build_fleet_stubs("commands.restore:run_restore_command")),
    "fleet uninstall": Case(
        "m1",
        "m1 --offline",
        "--all",
        stubs=_build_fleet_stubs(
            "workflows.uninstall:uninstall_node",
            "workflows.uninstall:uninstall_node_offline",
            "commands.maintenance_commands:_uninstall_whole_fleet",
        ),
    ),
    "fleet scaling": Case(stubs={"ringrift_cluster.extensions.autoscaler.commands:_clear_machine_type_failures": None}),
    "fleet terminate": Case(
        "m1", stubs={"ringrift_cluster.extensions.autoscaler.commands:apply_inventory_changes": STOP}
    ),
    "fleet remove": Case("m1"),
    "cluster cost": Case(),
    "cluster history": Case("", "--day=yesterday", samples="--day=yesterday"),
    "cluster backup": Case(
        "new.bak", "new.bak --state-only", stubs={f"{_COMMANDS}.backup:_write_state_and_files": STOP}
    ),
    "cluster restore": Case(
        "state.bak",
        "state.bak --cluster=n1=127.0.0.1:2 --data-dir=restored",
        samples="--cluster=n1=127.0.0.1:2",
        stubs={f"{_COMMANDS}.restore:parse_initial_voter_address": CALL},
    ),
    "cluster feature-level": Case("", "9"),
    "cluster tokens add": Case("new", "new --scope=node --node=node-0", "new --scope=join"),
    "cluster tokens list": Case(),
    "cluster tokens own": Case(),
    "cluster tokens revoke": Case("joiner"),
    "cluster certs init": Case("--dir=new", stubs=_CERTIFICATE_STUBS),
    "cluster certs issue": Case("n2 --dir=ca"),
    "cluster certs renew": Case("n1 --dir=ca"),
    "cluster certs browser": Case("--dir=ca"),
    "cluster certs revoke": Case("n1 --dir=ca", stubs=_CERTIFICATE_STUBS),
    "cluster certs show": Case("--dir=ca"),
    "cluster leader": Case("", "--transfer", "--to=b"),
    "cluster voters list": Case(),
    "cluster voters add": Case("node-0"),
    "cluster voters remove": Case("b"),
    "cluster channels": Case(),
    "cluster raft verify": Case("--data-dir=stopped"),
    "cluster raft recover": Case(
        "--data-dir=stopped --keep=n1=127.0.0.1:2 --yes-i-have-lost-quorum",
        stubs={f"{_COMMANDS}.raft:parse_initial_voter_address": CALL},
    ),
    "cluster examples": Case("", "node.example.toml"),
    "settings list": Case(),
    "settings show": Case("", "timing"),
    "settings set": Case("template/new @template.json", samples="--expected-version=0"),
    "settings change": Case("config/solo weight=3"),
    "settings remove": Case("controller/selfplay"),
    "settings seed": Case("fleet"),
    "artifacts remove": Case(undelivered=[GAMES_DIGEST]),
    "artifacts list": Case(samples=f"--after={GAMES_DIGEST}"),
    "artifacts show": Case(GAMES_DIGEST),
    "artifacts manifest": Case("", "a", samples=f"--after={GAMES_DIGEST}"),
    "artifacts status": Case(),
    "artifacts sync": Case(),
    "artifacts orphans": Case(stubs=_ORPHAN_STUBS),
    "artifacts register": Case(
        "abab --kind=model --config=solo", "abab --kind=games --config=solo --games=2", stubs=_ORPHAN_STUBS
    ),
    "artifacts purge": Case("--yes", "--dry-run", stubs=_ORPHAN_STUBS),
    "artifacts claim-bucket": Case(
        "--yes",
        stubs={
            f"{_COMMANDS}.orphans:survey_orphans": OrphanSurveyResult([], {"store:b": "a"}, {}, {"store:b": "other"}),
            f"{_CLIENT}.claim_bucket": build_example(ClaimedBucket),
        },
    ),
    "doctor": Case(
        "",
        "node-0",
        "--test-gpus",
        stubs={
            f"{_COMMANDS}.doctor:_run_local_diagnostics": build_example(DoctorReport, healthy=True),
            f"{_COMMANDS}.doctor:_test_local_gpus": STOP,
        },
    ),
    "state dump": Case(
        "--table=tokens", "--data-dir=stopped --table=tokens", stubs={f"{_COMMANDS}.state:read_state_from_disk": STOP}
    ),
}


class Exemption(NamedTuple):
    """`options` may have no effect in `commands` if the line has one of the words `beside`. Empty means any."""

    commands: str
    options: str
    beside: str
    reason: str


_WAIVER = "It waives a question or a check, and the user need not know in advance whether that would arise."
_IMPLIED = "The command does what the option says, because another option or the default implies it."
_PREVIEW = "A dry run takes the command line of the real run, including the options that only the real run needs."
_NO_REQUEST = "This mode needs no cluster. Suggested commands keep --api and --token-file, so both stay valid."
EXEMPTIONS = [
    Exemption("", "--yes", "--dry-run", _PREVIEW),
    Exemption("configs delete", "--stop", "--dry-run", _PREVIEW),
    Exemption("projects try", "--stop-after", "--dry-run", _PREVIEW),
    Exemption("projects add", "--try", "--dry-run", _PREVIEW),
    Exemption("artifacts register", "--name", "--dry-run", _PREVIEW),
    Exemption("artifacts purge", "--yes", "--config --kind", _WAIVER),
    Exemption("jobs cancel", "--yes", "queued", _WAIVER),
    Exemption("games remove", "--yes", "games.jsonl", _WAIVER),
    Exemption("fleet uninstall", "--yes", "m1", _WAIVER),
    Exemption("work add, search start, models add, games add", "--force", "", _WAIVER),
    Exemption("cluster raft recover", "--accept-damage", "", _WAIVER),
    Exemption("cluster backup", "--with-files", "", _IMPLIED),
    Exemption("cluster leader", "--transfer", "--to", _IMPLIED),
    Exemption("jobs cancel, jobs retry", "--all", "--status --config --type", _IMPLIED),
    Exemption("jobs list", "--ended", "--since", _IMPLIED),
    Exemption("losses", "--csv", "--out", _IMPLIED),
    Exemption("search start", "--maximize", "--config", _IMPLIED),
    Exemption("status", "--watch", "--check", "The first alert ends the command, and the sandbox has one."),
    Exemption("games add", "--games", "", "It is the count for a file whose games cannot be counted."),
    Exemption(
        "projects try, models export, doctor",
        "--api --token-file",
        "@template.json ./model.bin --test-gpus",
        _NO_REQUEST,
    ),
]

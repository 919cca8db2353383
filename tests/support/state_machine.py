"""A cluster without a network: encoded commands are applied to one StateMachine under a virtual clock.

    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"))
    cluster.when(CancelWork("w1"))
    assert cluster.then_done() == "cancelled"

`given` and `apply_steps` assert that their steps succeed. `when` only stores the results, and `then_done` checks the
last one. The functions below the class build steps; they change nothing until a step is applied.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.commands.work import AddWork, ClaimWork, PlaceWork
from statemachine.entries import encode_entry
from statemachine.errors import Code, Done, Rejected, Result
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.schema.jobs import Job
from statemachine.secret_values import find_secret_ids, resolve_reference
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Beat as Heartbeat
from statemachine.types import Gpu, Input, MatchResult, Output, PeerFacts, Tally
from statemachine.work import project_versions
from statemachine.work.eligibility import find_item_obstacle, find_node_obstacle
from tests.support.messages import mentions
from tests.support.snapshots import restore_from_snapshot

CONFIG = "square8_2p"
TEMPLATE = "run"

_encode = msgspec.msgpack.Encoder(order="deterministic").encode

#: A step of `given` or `when`: a command, or a function that builds a command from the current state.
Step = Command | Callable[["StateMachineCluster"], Command]


def rows_digest(state: State) -> str:
    """Return a digest of all rows of all tables, in key order."""
    digest = hashlib.blake2b(digest_size=16)
    for name, rows in state.tables.items():
        digest.update(_encode((name, sorted(rows.items()))))
    return digest.hexdigest()


class StateMachineCluster:
    """A state machine with a log, a simulated leader that timestamps entries, and the most recent results."""

    def __init__(self, clock_ms: int = 1_000, level: int = SUPPORTED_FEATURE_LEVEL) -> None:
        self.machine = StateMachine()
        self.term = 1
        self.elapsed_ms = 0
        self.index = 0
        #: every applied entry as (index, term, bytes)
        self.log: list[tuple[int, int, bytes]] = []
        self.results: list[Result] = []
        self.apply(*([RaiseFeatureLevel(level)] if level > BASE_LEVEL else []))
        self.advance_time(clock_ms)

    @property
    def state(self) -> State:
        return self.machine.state

    @property
    def now_ms(self) -> int:
        return self.state.now_ms

    @property
    def last(self) -> Result:
        return self.results[-1]

    def apply(self, *commands: Command) -> list[Result]:
        """Commit one entry with these commands."""
        self.index += 1
        entry = encode_entry(self.term, self.elapsed_ms, [encode_command(c) for c in commands])
        self.log.append((self.index, self.term, entry))
        self.results = self.machine.apply(self.index, self.term, entry)
        return self.results

    def when(self, *steps: Step) -> StateMachineCluster:
        """Apply each step as one entry, and keep the last result for `then_done`."""
        for step in steps:
            if isinstance(step, AddWork) and step.template == TEMPLATE and self.state.template(TEMPLATE) is None:
                self.apply(define_template())
            self.apply(step(self) if callable(step) else step)
        return self

    def apply_steps(self, *steps: Step) -> Any:
        """Apply steps that must succeed, and return the value of the last step."""
        value = None
        for step in steps:
            self.when(step)
            assert isinstance(self.last, Done), f"{step} was refused: {self.last}"
            value = self.last.value
        return value

    def then_done(self) -> Any:
        assert isinstance(self.last, Done), f"expected it to take effect, but {self.last}"
        return self.last.value

    def assert_refused(self, step: Step, code: Code, *values: str | int) -> str:
        """Apply a step that must be refused with this code and change no row. Return the message.

        The message must contain `values`: IDs, field names, numbers or commands, never its wording.
        """
        before = rows_digest(self.state)
        self.when(step)
        assert isinstance(self.last, Rejected), f"expected {code}, but it took effect: {self.last}"
        assert self.last.code == code, self.last
        assert rows_digest(self.state) == before, f"{step} was refused and still changed rows"
        for value in values:
            assert mentions(self.last.detail, value), f"{value!r} is missing in: {self.last.detail}"
        return self.last.detail

    def assert_placement_refused(self, step: Step, reason: str, *values: str | int) -> None:
        """Apply a placement that must be refused because of the obstacle with this reason code."""
        command = step(self) if callable(step) else step
        assert isinstance(command, PlaceWork)
        detail = self.assert_refused(command, Code.INELIGIBLE, *values)
        state = self.state
        work = state.work[command.work]
        obstacle = find_item_obstacle(state, work, state.now_ms) or find_node_obstacle(
            state.peers[command.peer],
            work.spec.work_type,
            state.resource_needs(work.spec),
            [state.jobs[job] for job in state.index.live_jobs_of(command.peer)],
            state.limits,
            project_versions.programs_missing_on_nodes(state, work.spec.template, work.spec.config),
        )
        assert obstacle is not None, detail
        assert obstacle.code == reason, obstacle
        assert obstacle.sentence in detail

    def advance_time(self, ms: int, beating: Iterable[str] = ()) -> StateMachineCluster:
        """Advance cluster time in steps of at most 2 s. The peers in `beating` send a heartbeat at each step."""
        alive = tuple(beating)
        while ms > 0:
            step = min(ms, 2_000)
            ms -= step
            self.elapsed_ms += step
            self.apply(*([send_heartbeats(*alive)(self)] if alive else []))
        return self

    def elect_new_leader(self) -> StateMachineCluster:
        """Start a new term whose leader's clock starts at zero."""
        self.term += 1
        self.elapsed_ms = 0
        self.apply()
        return self

    def job(self, work: str) -> Job:
        """Return the live (or completing) job of an item."""
        return self.state.jobs[self.state.work[work].job]

    def status(self, work: str) -> str:
        return str(self.state.work[work].status)

    def events(self, kind: str = "") -> list[str]:
        """Return the keys of the events of one kind, or the kinds of all events, oldest first."""
        rows = self.state.events.values()
        return [e.key for e in rows if e.kind == kind] if kind else [e.kind for e in rows]

    def copy_via_snapshot(self) -> StateMachineCluster:
        """Return a copy of the cluster restored from a snapshot file."""
        twin = object.__new__(StateMachineCluster)
        twin.machine = restore_from_snapshot(self.machine)
        twin.term, twin.elapsed_ms, twin.index = self.term, self.elapsed_ms, self.index
        twin.log, twin.results = [], []
        return twin


def given(*steps: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Return a cluster in which these steps have succeeded. Only a test of an earlier level passes `level`."""
    cluster = StateMachineCluster(level=level)
    cluster.apply_steps(*steps)
    return cluster


# --- builders -------------------------------------------------------------------------------------


def resolve_secret(state: State, text: str) -> str:
    """Return the value behind a secret reference in a voter's state."""
    return resolve_reference(text, state.secrets.get_values(find_secret_ids([text])))


def digest_of(name: str) -> str:
    """Return a SHA-256 digest that identifies a test file."""
    return hashlib.sha256(name.encode()).hexdigest()


def build_peer_facts(slots: int = 4, gpus: int = 0, **more: Any) -> PeerFacts:
    cards = tuple(Gpu(uuid=f"gpu{n}", name="L4", memory_bytes=24 * 2**30) for n in range(gpus))
    more.setdefault("feature_level", SUPPORTED_FEATURE_LEVEL)
    return PeerFacts(cpu_cores=slots, cpu_slots=slots, ram_bytes=64 * 2**30, gpus=cards, **more)


def join_node(
    name: str,
    slots: int = 4,
    gpus: int = 0,
    incarnation: int = 1,
    boot: str = "boot1",
    address: str = "",
    **more: Any,
) -> JoinPeer:
    """Build the command with which a node process joins."""
    return JoinPeer(
        peer=name,
        incarnation=incarnation,
        boot_id=boot,
        role="follower",
        address=address or f"http://{name}:8770",
        facts=build_peer_facts(slots, gpus, **more),
    )


def send_heartbeats(*names: str) -> Callable[[StateMachineCluster], Command]:
    """Build a step that sends heartbeats for the peers' current incarnations."""

    def build(cluster: StateMachineCluster) -> Command:
        peers = cluster.state.peers
        return RecordHeartbeats(tuple(Heartbeat(n, peers[n].incarnation) for n in names if n in peers))

    return build


def change_setting(name: str, value: msgspec.Struct, version: int = -1) -> ChangeSetting:
    return ChangeSetting(name=name, value=settings_codec.encode(value), expected_version=version, by="tester")


def define_template(name: str = TEMPLATE, **more: Any) -> ChangeSetting:
    return change_setting(f"template/{name}", Template(argv=("true",), **more))


def define_game_config(key: str = CONFIG, **training: Any) -> ChangeSetting:
    stage = Stage(template=TEMPLATE)
    return change_setting(
        f"config/{key}",
        GameConfig(initial=stage, selfplay=Selfplay(stage), training=Training(stage, **training), gate=Gate(stage)),
    )


def add_work(work: str, work_type: str = "selfplay", config: str = CONFIG, **more: Any) -> AddWork:
    return AddWork(work=work, work_type=work_type, config=config, **{"template": TEMPLATE, **more})


def add_claimable_work(work: str, work_type: str = "selfplay", config: str = CONFIG, **more: Any) -> AddWork:
    """Build an item without a template, for workers that claim work."""
    return AddWork(work=work, work_type=work_type, config=config, **more)


def assign_work(work: str, peer: str, gpus: tuple[str, ...] = ()) -> Callable[[StateMachineCluster], Command]:
    """Build a step that places the item on the peer's current incarnation."""

    def build(cluster: StateMachineCluster) -> Command:
        row = cluster.state.peers.get(peer)
        return PlaceWork(work=work, peer=peer, incarnation=row.incarnation if row else 1, gpus=gpus)

    return build


def claim_work(claim: str, peer: str = "worker", limit: int = 1, **more: Any) -> ClaimWork:
    return ClaimWork(claim=claim, peer=peer, limit=limit, **more)


def start_job(work: str) -> Callable[[StateMachineCluster], Command]:
    """Build a step that reports that the item's process has started."""
    return lambda cluster: ReportJob(cluster.job(work).job, cluster.job(work).fence, "running")


def complete_job(work: str, games: int = 10, **more: Any) -> Callable[[StateMachineCluster], Command]:
    """Build a step that reports success with `games` games, unless `counts` overrides them."""

    def build(cluster: StateMachineCluster) -> Command:
        job = cluster.job(work)
        report = {"counts": {"games": games, "positions": 10 * games}, **more}
        return CompleteJob(job=job.job, fence=job.fence, **report)

    return build


def fail_job(
    work: str, error_class: str = "user", error: str = "it broke", exit_code: int = 1
) -> Callable[[StateMachineCluster], Command]:
    return lambda cluster: FailJob(cluster.job(work).job, cluster.job(work).fence, error_class, error, exit_code)


def model_file(name: str) -> Output:
    return Output(path=f"{name}.pt", digest=digest_of(name), size_bytes=1_000, kind="model")


def games_file(name: str, games: int) -> Output:
    return Output(path=f"{name}.npz", digest=digest_of(name), size_bytes=500, kind="games", counts={"games": games})


def build_pair_result(a: str, b: str, wins: int = 0, losses: int = 0, draws: int = 0) -> MatchResult:
    """Build a two-player result in which both games of each pair end alike, using three of the five histogram bins."""
    tally = Tally(seats_a=1, seats_b=1, wins_a=2 * wins, wins_b=2 * losses, draws=2 * draws)
    return MatchResult(a=a, b=b, tally=(tally,), histogram=(losses, 0, draws, 0, wins))


def train_candidate(name: str, config: str = CONFIG, work_type: str = "training") -> tuple[Step, ...]:
    """Return steps that make the model `name` a candidate of its config."""
    work = f"train-{name}"
    return (
        add_work(work, work_type, config),
        claim_work(f"claim-{work}", "trainer", work_types=(work_type,), configs=(config,)),
        complete_job(work, counts={}, outputs=(model_file(name),)),
    )


def run_work(work: AddWork, **report: Any) -> tuple[Step, ...]:
    """Return steps in which node a runs an item and reports success."""
    return work, assign_work(work.work, "a"), complete_job(work.work, **report)


def play_games(name: str, games: int = 10, model: str = "", config: str = CONFIG, **report: Any) -> tuple[Step, ...]:
    """Return steps that produce a game file, with or without a model."""
    inputs = (Input("model", digest_of(model)),) if model else ()
    return run_work(
        add_work(name, config=config, inputs=inputs), games=games, outputs=(games_file(name, games),), **report
    )


def produce_models(work: AddWork, *models: str, **report: Any) -> tuple[Step, ...]:
    """Return steps in which an item produces models."""
    return run_work(work, counts={}, outputs=tuple(map(model_file, models)), **report)


def build_game_inputs(*names: str) -> tuple[Input, ...]:
    """Return game files as inputs of a training job."""
    return tuple(Input(f"games-{number}", digest_of(name)) for number, name in enumerate(names))


def define_project(selected: ProjectVersion, *others: ProjectVersion) -> ChangeSetting:
    """Build a project setting whose jobs run the `selected` version."""
    return change_setting("project/othello", ProjectVersions((selected, *others), selected=selected.digest))


def participant(name: str) -> str:
    return f"{digest_of(name)}@policy-only"

"""Generates the random commands from which `histories` builds its logs. Each generator covers one kind of activity."""

from __future__ import annotations

import random
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from statemachine import queries
from statemachine import settings as st
from statemachine.accounting import speeds
from statemachine.commands import AttributedCommand, Command, IdempotentCommand, SignedCommand
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    AddInitialModel,
    AddModel,
    DropHolder,
    ExpireOldFile,
    ForgetArtifact,
    QueueGames,
    RegisterArtifact,
    ReleaseHolder,
    RemoveArtifacts,
    ReportCorruptCopy,
    RequestSync,
)
from statemachine.commands.branches import (
    BranchSpec,
    CompareBranch,
    EndBranch,
    StartBranches,
    TakeBackBranch,
    TakeOverBranch,
)
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.cluster import (
    ChangeSetting,
    ConfigureVoters,
    PauseCluster,
    RaiseFeatureLevel,
    RecordAuditEvent,
    RecordWallTime,
)
from statemachine.commands.configs import (
    ChangeConfig,
    LimitKind,
    NewLimit,
    PauseConfig,
    PauseConfigAtLimit,
    ResizeConfig,
    ResumeConfig,
)
from statemachine.commands.gauntlets import ConcludeGauntlet, ConcludeGauntlet3, ResumeGauntlet, StartGauntlet
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    LossFile,
    ReleaseJob,
    RenewJobs,
    ReportCheckpointProblem,
    ReportInputTransfer,
    ReportJob,
    ReportOutputUpload,
    ReportUnknownJob,
    RestartJob,
    SaveCheckpoint,
    StartOutputUpload,
    StopJob,
)
from statemachine.commands.matches import RecordMatch, VoidMatch, VoidNodeMatches
from statemachine.commands.models import (
    KeepModel,
    PromoteModel,
    RecordRating,
    RefuseModel,
    ReproduceModel,
    RollbackModel,
    SkipCandidate,
)
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.orphans import (
    Origin,
    RegisterOrphan,
    RegisterOrphan2,
    RegisterOrphan3,
    ReportOrphanedStates,
    ReportOrphans,
)
from statemachine.commands.peers import (
    DrainGpu,
    DrainPeer,
    JoinEphemeralPeer,
    LeavePeer,
    RecordHeartbeats,
    RemovePeer,
    ReportDisplacement,
    ReportNodeProblems,
    ReportPeerConnection,
    VouchForPeer,
)
from statemachine.commands.plans import (
    AbandonPlan,
    ConditionOverrides,
    EndPlan,
    ForfeitMatch,
    OneSidedSprt,
    PinTemplate,
    RecordPlanGames,
    StartPlan,
    StartPlan2,
    StartPlan3,
)
from statemachine.commands.populations import EndRound, Round, StartPopulation
from statemachine.commands.reviews import ExcludeNode, HoldVerdict, RecheckVerdict
from statemachine.commands.searches import (
    BeginGeneration,
    ConfirmSearch,
    EndSearch,
    RecordSearchOptimum,
    StartOptionSearch,
    StartSearch,
    StartSearch2,
    TellCandidate,
)
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay, ReadmitToSelfplay
from statemachine.commands.tokens import (
    CreateEphemeralJoinToken,
    CreateToken,
    RedeemToken,
    RevokeJoinToken,
    RevokeToken,
    SetNodeKey,
)
from statemachine.commands.trends import RecordTrend, Trend, TrendFinding, TrendPoint, TrendVerdict
from statemachine.commands.work import (
    AddWork,
    AddWork2,
    AddWork3,
    CancelWork,
    ClaimWork,
    DismissFailures,
    PlaceWork,
    RetryWork,
)
from statemachine.feature_levels import (
    CHECKPOINT_FALLBACK,
    CLEARED_FAILURES,
    CLOCK_GAPS,
    CONFIG_CONTROLS,
    DEVIATING_GAMES,
    DISCONNECTED_VOTERS,
    DISPLACED_PROCESSES,
    FAILING_TASKS,
    GAME_STATISTICS,
    INDEPENDENT_STAGES,
    INPUT_WAITS,
    LEARNER_TUNING,
    LOSS_CURVE_FILES,
    NODE_KEYS,
    NODE_PROBLEMS,
    NODE_REVIEWS,
    OPTION_SEARCHES,
    ORIGINS,
    OUTPUT_UPLOADS,
    SEARCH_OPTIMA,
    SOUND_MODELS,
    SPEED_MEASUREMENT,
    STRENGTH_TRENDS,
    TEST_CONDITIONS,
    UNKNOWN_JOB_REPORTS,
)
from statemachine.generated_ids import build_search_item_id
from statemachine.models.training_line import find_head
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.reasons import add_reason_code
from statemachine.schema.models import ModelStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.state import State
from statemachine.types import (
    Beat,
    Dimension,
    Evidence,
    Format,
    GpuSharing,
    HoldKind,
    Input,
    JobProgress,
    NodeProblem,
    NodeProblemCode,
    Output,
    ReasonCode,
    Scope,
    Sizes,
    Take,
    VoterInfo,
)
from tests.support.command_histories import generate_command_runs
from tests.support.deletions import generate_deletion_commands
from tests.support.gangs import gang_commands
from tests.support.growth_histories import generate_growth_commands
from tests.support.replacements import generate_replacement_commands
from tests.support.state_machine import (
    add_work,
    build_pair_result,
    change_setting,
    define_template,
    digest_of,
    join_node,
    participant,
)
from tests.support.sweep_histories import generate_sweep_commands

PEERS = tuple(f"node{n}" for n in range(6))
CONFIGS = ("connect4_2p", "hex8_3p")
MODELS = tuple(f"model{n}" for n in range(24))
STAGE = Stage(template="run")
QUICK = GameConfig(STAGE, Selfplay(STAGE, job_ms=9_000), Training(STAGE), Gate(STAGE, floor_games=2, cap_games=2))
#: Parameters for alternating items. Every second item lets the state machine choose its number of games.
AUTO: tuple[dict[str, str], ...] = ({}, {"games": speeds.AUTO})
SHORT = st.Timing(
    heartbeat_ms=2_000,
    suspect_after_ms=6_000,
    dead_after_ms=20_000,
    lease_ms={"default": 15_000, "training": 25_000},
    start_within_ms=12_000,
    timeout_ms={"default": 30_000},
    backoff_ms=500,
    backoff_cap_ms=4_000,
    grace_ms=4_000,
    failure_half_life_ms=9_000,
)


def build_opening_commands(level: int) -> list[Command]:
    retention = st.Retention(work_ms=60_000, dead_peer_ms=40_000, token_ms=20_000)
    return [
        RaiseFeatureLevel(level),
        change_setting("timing", SHORT),
        change_setting("retention", retention),
        change_setting(
            "limits",
            st.Limits(events=200, pending_per_class=20, failures_before_hold=15, flaps_before_hold=4),
        ),
        define_template(),
        # Lower feature levels do not learn a config's speed, and their golden logs do not contain this setting.
        *(change_setting(f"config/{key}", QUICK) for key in CONFIGS if level >= SPEED_MEASUREMENT),
    ]


def build_founding_commands(state: State, rng: random.Random) -> list[Command]:
    joins = [join_node(name, slots=rng.randint(1, 4), gpus=rng.randint(0, 2)) for name in PEERS]
    voters = tuple(VoterInfo(name, f"{name}:1", log_id=f"log{name}") for name in PEERS)
    replaced = VoterInfo(PEERS[2], f"{PEERS[2]}:2", log_id="another")
    return [*joins, ConfigureVoters(voters[:3]), ConfigureVoters((*voters[:2], replaced), "change1")]


def draw_next_commands(state: State, rng: random.Random) -> list[Command]:
    makers = rng.choices(tuple(_MAKERS), tuple(_MAKERS.values()), k=rng.randint(0, 5))
    return [command for maker in makers for command in maker(state, rng)]


def _beats(state: State, rng: random.Random) -> Iterator[Command]:
    beats = []
    for name in rng.sample(PEERS, rng.randint(1, len(PEERS))):
        row = state.peers.get(name)
        jobs = state.index.live_jobs_of(name)[:3]
        seen = tuple(JobProgress(j, state.jobs[j].fence, {"games": rng.randint(0, 9)}, {"games": 9}) for j in jobs)
        idle = ("gpu0",)[: rng.randint(0, 1)] if state.cluster.feature_level >= 4 else None
        sharing = None
        if state.cluster.feature_level >= 5:
            sharing = rng.choice((None, {}, {"gpu0": GpuSharing(single_process=True)}))
        beat = Beat(name, row.incarnation if row else 1, progress=seen, idle_gpus=idle, gpu_sharing=sharing)
        if state.cluster.supports(LEARNER_TUNING):
            beat = msgspec.structs.replace(beat, missing_libraries=rng.choice((None, (), ("torch",))))
        beats.append(beat)
    yield RecordHeartbeats(tuple(beats))


def _join(state: State, rng: random.Random) -> Iterator[Command]:
    name = rng.choice(PEERS)
    row = state.peers.get(name)
    incarnation = (row.incarnation if row else 0) + rng.randint(0, 1)
    join = join_node(name, rng.randint(0, 4), rng.randint(0, 2), incarnation, rng.choice(("boot1", "boot1", "boot2")))
    is_ephemeral = state.cluster.feature_level >= 4 and rng.random() < 0.2
    yield JoinEphemeralPeer(*msgspec.structs.astuple(join)) if is_ephemeral else join


def _operate(state: State, rng: random.Random) -> Iterator[Command]:
    name = rng.choice(PEERS)
    row = state.peers.get(name)
    silent = [peer for peer in PEERS[3:] if peer in state.peers and state.peers[peer].status != "alive"]
    if state.cluster.feature_level >= 4 and row is not None and name in PEERS[3:] and rng.random() < 0.2:
        yield from (LeavePeer(name, row.incarnation), RemovePeer(name))
        return
    yield rng.choice(
        (
            DrainPeer(name, rng.random() < 0.4, "test", rng.choice((0, 5_000))),
            RemovePeer(rng.choice(silent or [name])),
            LeavePeer(name, row.incarnation if row else 1),
            VouchForPeer(name, row.incarnation if row else 1, rng.choice(PEERS)),
            PauseCluster(rng.random() < 0.2),
            RaiseFeatureLevel(rng.randint(1, state.cluster.feature_level)),
            change_setting("controller/place", st.Controller(enabled=rng.random() < 0.5)),
            *([ChangeSetting("controller/place", "")] if state.cluster.feature_level >= 4 else []),
        )
    )


def _add(state: State, rng: random.Random) -> Iterator[Command]:
    number = rng.randrange(300)
    kind = rng.choice(("selfplay", "selfplay", "training", "evaluation", "initial", "export"))
    champion = state.index.champions.get(CONFIGS[0], "")
    inputs = (Input("model", champion),) if champion and rng.random() < 0.5 else ()
    command = AddWork(
        work=f"item{number}",
        work_type=kind,
        config=rng.choice(_configs(state)),
        priority=rng.choice((10, 50, 50, 90)),
        template=rng.choice(("", "run", "run", "run")),
        params={"seed": str(number), "games_seen": str(rng.randint(0, 99)), **AUTO[number % 2]},
        inputs=inputs,
        depends_on=(f"item{number - 1}",) if rng.random() < 0.05 and number else (),
        max_attempts=rng.randint(1, 3),
        ttl_ms=rng.choice((0, 0, 30_000)),
        unique=rng.choice(("", "", f"{kind}-{number % 3}")),
        gauntlet=rng.choice(list(state.gauntlets) or [""]) if kind == "evaluation" else "",
    )
    if rng.random() < 0.3:
        yield IdempotentCommand(f"request{rng.randrange(40)}", state.now_ms + 8_000, command)
    else:
        yield command


def _bind(state: State, rng: random.Random) -> Iterator[Command]:
    waiting = queries.pending_work_items(state, limit=5)
    if rng.random() < 0.3 or not waiting:
        yield ClaimWork(f"claim{rng.randrange(200)}", rng.choice((*PEERS, "worker")), limit=rng.randint(1, 3))
        return
    name = rng.choice(PEERS)
    row = state.peers.get(name)
    yield PlaceWork(rng.choice(waiting).work, name, row.incarnation if row else 1, reason="test")


def _some_job(state: State, rng: random.Random) -> tuple[str, int] | None:
    live = [name for names in state.index.live_jobs.values() for name in names]
    pool = live if live and rng.random() < 0.9 else list(state.jobs)
    if not pool:
        return None
    name = rng.choice(pool)
    return name, state.jobs[name].fence + (rng.random() < 0.03)


def _work_on(state: State, rng: random.Random) -> Iterator[Command]:
    found = _some_job(state, rng)
    if found is None:
        return
    name, fence = found
    row = state.jobs[name]
    done = _result(state, row.work_type, row.config, rng, name, fence)
    yield rng.choice(
        (
            ReportJob(name, fence, "starting"),
            ReportJob(name, fence, "running"),
            ReportJob(name, fence, "running"),
            RenewJobs((JobProgress(name, fence, {"games": rng.randint(0, 9)}),)),
            done,
            done,
            done,
            RestartJob(name, fence, row.times_restarted + 1, "cuda", "CUDA error"),
            SaveCheckpoint(name, fence, digest_of(f"checkpoint{rng.randrange(9)}"), 90),
            FailJob(name, fence, rng.choice(("user", "infrastructure", "oom", "stopped", "preempted")), "it broke"),
            ReleaseJob(name, fence, "no room"),
            StopJob(name, fence, "make room"),
            CancelWork(row.work, "not needed"),
        )
    )


def _checkpoints(state: State, rng: random.Random) -> Iterator[Command]:
    if (job := _some_job(state, rng)) is None:
        return
    for _ in range(rng.randrange(5)):
        digest = digest_of(f"{job[0]} checkpoint{rng.randrange(9)}")
        yield SaveCheckpoint(*job, digest, 90)
        if rng.random() < 0.5:
            yield AddHolder(digest, rng.choice(PEERS))
    yield ReportCheckpointProblem(*job, lost=rng.random() < 0.5, error="no live node holds it")


def _input_transfers(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(INPUT_WAITS) or not state.artifacts or (job := _some_job(state, rng)) is None:
        return
    node, digest = state.jobs[job[0]].peer, rng.choice(sorted(state.artifacts))
    yield ReportInputTransfer(node, (job[0],), digest, rng.choice(PEERS), node, rng.randrange(90))


def _output_uploads(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(OUTPUT_UPLOADS) or (job := _some_job(state, rng)) is None:
        return
    digest, target = digest_of(job[0]), rng.choice(PEERS)
    yield StartOutputUpload(*job, digest, 90, target, must_fetch=rng.random() < 0.5)
    yield ReportOutputUpload(rng.choice(PEERS), job[0], digest, target, rng.randrange(90), is_stored=rng.random() < 0.5)


def _resumptions(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(CHECKPOINT_FALLBACK) or (job := _some_job(state, rng)) is None:
        return
    initial, final = (CheckpointContents(rng.choice("abc"), rng.choice("ab")) for _ in range(2))
    digests = [digest_of(f"{job[0]} save{rng.randrange(9)}") for _ in range(3)]
    yield SaveCheckpoint2(*job, digests[0], 90, final, final=False)
    yield SaveCheckpoint2(*job, digests[1], 90, initial, final=False)
    yield ReportResume(*job, rng.choice(("", digests[1])), initial)
    yield SaveCheckpoint2(*job, digests[2], 90, rng.choice((initial, final)), final=True)
    yield FailJob(*job, "user", "pickle data was truncated")


def _result(state: State, kind: str, config: str, rng: random.Random, job: str, fence: int) -> CompleteJob:
    tag = f"{config}-{rng.randrange(400)}"
    if kind in ("training", "initial"):
        model = f"{config}-{rng.choice(MODELS)}"
        loss_file = LossFile(digest_of(f"losses {tag}"), 100) if state.cluster.supports(LOSS_CURVE_FILES) else None
        outputs = (Output("model.pt", digest_of(model), 9_000, "model"),)
        return CompleteJob(job, fence, outputs=outputs, loss_file=loss_file)
    if kind == "evaluation":
        tests = [g.spec for g in state.gauntlets.values() if g.spec.config == config and g.status == "running"]
        spec = rng.choice(tests) if tests else None
        a, b = (f"{spec.candidate}@policy-only", spec.opponent) if spec else ("heuristic", "random")
        return CompleteJob(
            job, fence, match=build_pair_result(a, b, rng.randint(0, 9), rng.randint(0, 3), rng.randint(0, 2))
        )
    games = rng.randint(0, 20)
    shard = Output("games.npz", digest_of(tag), 10 * games, "games", {"games": games})
    counts = {"games": games, "positions": 30 * games}
    if state.cluster.supports(GAME_STATISTICS):
        counts |= {name: rng.randint(0, games) for name in ("draws", "wins_seat_1", "wins_seat_2")}
    return CompleteJob(job, fence, counts, {"score": "0.5"}, (shard,))


def _files(state: State, rng: random.Random) -> Iterator[Command]:
    digest = rng.choice(list(state.artifacts) or [digest_of("nothing")])
    name = rng.choice(PEERS)
    yield rng.choice(
        (
            AddHolder(digest, name),
            AddHolder(digest, name),
            DropHolder(digest, name),
            ReleaseHolder(digest, name),
            ExpireOldFile(digest, name),
            ReportCorruptCopy(digest, name, rng.choice(PEERS)),
            RequestSync("a test"),
            ForgetArtifact(digest, "old"),
            RegisterArtifact(digest_of(f"set{rng.randrange(9)}"), 5, "dataset", CONFIGS[0], name),
            AddGames(digest_of(f"played{rng.randrange(9)}"), 5, CONFIGS[0], name, rng.randint(1, 99), "old.db"),
            QueueGames(digest_of(f"played{rng.randrange(9)}"), 5, CONFIGS[0], name, 7, "old.sgf.npz"),
        )
    )


def _judge(state: State, rng: random.Random) -> Iterator[Command]:
    config = rng.choice(_configs(state))
    champion = state.index.champions.get(config, "")
    candidates = queries.candidate_digests(state, config)
    if candidates and not champion:
        yield PromoteModel(config, candidates[0], "", Evidence("initial"))
    elif candidates:
        number = rng.randrange(12)
        opponent = f"{champion}@policy-only"
        yield StartGauntlet(f"gauntlet{number}", config, candidates[0], opponent, floor_games=10, cap_games=99)
    for name, row in state.gauntlets.items():
        if row.status != "running":
            continue
        games = sum(t.games for t in row.tally)
        evidence = Evidence("gauntlet", name, games, sum(row.histogram), 3_000, -2_900, 2_900)
        if games >= row.spec.floor_games or rng.random() < 0.05:
            verdict = rng.choice(("accepted", "accepted", "rejected", "inconclusive", "abandoned"))
            yield ConcludeGauntlet(name, verdict, evidence)
            yield PromoteModel(row.spec.config, row.spec.candidate, champion, evidence)
    formers = [m.digest for m in state.models.values() if m.config == config and m.status == "former"]
    if formers and rng.random() < 0.3:
        yield RollbackModel(config, rng.choice(formers), champion, "worse")


def _matches(state: State, rng: random.Random) -> Iterator[Command]:
    if state.matches and rng.random() < 0.4:
        yield VoidMatch(rng.choice(list(state.matches)), "broken engine")
    else:
        a = rng.choice(("heuristic", participant("connect4_2p-model0")))
        yield RecordMatch(f"match{rng.randrange(60)}", CONFIGS[0], build_pair_result(a, "random", rng.randint(0, 5), 1))


def _again(state: State, rng: random.Random) -> Iterator[Command]:
    ended = [name for name, row in state.work.items() if row.status in ("failed", "cancelled", "expired")]
    if state.cluster.supports(CLEARED_FAILURES) and rng.random() < 0.5:
        one_item = DismissFailures(rng.choice(ended or ["item0"]))
        yield rng.choice((one_item, DismissFailures(config=rng.choice(CONFIGS)), DismissFailures()))
    yield RetryWork(rng.choice(ended or ["item0"]), "once more")


def generate_gpu_commands(rng: random.Random) -> Iterator[Command]:
    name = rng.choice(PEERS)
    yield DrainGpu(name, f"gpu{rng.randint(0, 1)}", rng.random() < 0.7, "test", rng.choice((0, 5_000)))
    yield RegisterArtifact(digest_of(f"brought{rng.randint(0, 2)}"), 5, "model", "go9_2p", name)


def _chained(state: State, rng: random.Random) -> Iterator[Command]:
    # If the producing item has already finished, the files are used immediately.
    maker = rng.choice([w for w, row in state.work.items() if row.spec.work_type == "selfplay"] or ["item0"])
    name = f"chained{rng.randrange(90)}"
    yield AddWork2(name, "export", CONFIGS[0], template="run", depends_on=(maker,), takes=(Take("games", maker),))


def _second_thoughts(state: State, rng: random.Random) -> Iterator[Command]:
    """Generate commands that act on inconclusive evaluations and on candidates."""
    if state.gauntlets:
        yield ResumeGauntlet(rng.choice(list(state.gauntlets)), rng.randint(50, 200))
    candidates = queries.candidate_digests(state, CONFIGS[1])
    if candidates and rng.random() < 0.2:
        yield RefuseModel(CONFIGS[1], candidates[0], "it loses to a baseline")


def _machines(state: State, rng: random.Random) -> Iterator[Command]:
    name = f"machine/{rng.choice(PEERS)}"
    if name in state.settings and rng.random() < 0.4:
        yield ChangeSetting(name, "")
    else:
        yield change_setting(name, st.Machine(address="10.0.0.1", gpu=rng.choice(("", "A100"))))
    yield change_setting("schedule", st.Schedule({"selfplay": rng.randint(1, 9), "default": 2}))


def _plans(state: State, rng: random.Random) -> Iterator[Command]:
    name = f"plan{rng.randrange(6)}"
    yield StartPlan(name, CONFIGS[0], rng.choice(tuple(Format)[:4]), ("heuristic", "random", "mcts:8"), 2)
    if state.cluster.feature_level >= 4:
        sprt = OneSidedSprt(-1_750, rng.choice((-2_000, 250)), normalized=True)
        yield StartPlan2(f"sprt-{name}", CONFIGS[0], Format.SEQUENTIAL, ("heuristic", "random"), 100, sprt=sprt)
        options = {rng.choice(("random", "nobody")): {"Skill Level": "3"}}
        yield StartPlan2(f"options-{name}", CONFIGS[0], Format.FIXED, ("heuristic", "random"), 100, options=options)
    if state.cluster.supports(TEST_CONDITIONS):
        overrides = ConditionOverrides({"clock": rng.choice(("10+0.1", "60+0.6"))})
        yield StartPlan3(f"own-{name}", CONFIGS[0], Format.FIXED, ("heuristic", "random"), 100, overrides=overrides)
        yield PinTemplate(rng.choice(("missing", *state.templates())), CONFIGS[0])
    a, b = rng.sample(("heuristic", "random", "mcts:8"), 2)
    yield RecordPlanGames(
        f"outside{rng.randrange(40)}", name, f"{rng.randint(1, 3)}", build_pair_result(a, b, rng.randint(1, 2))
    )
    if rng.random() < 0.3:
        yield ForfeitMatch(name, "1", "it broke", rng.choice(("", "random")))
        yield EndPlan(name, rng.choice(("completed", "cancelled")), games=2)


def _searches(state: State, rng: random.Random) -> Iterator[Command]:
    name = f"search{rng.randrange(9)}"
    row = state.searches.get(name)
    if state.cluster.feature_level >= 4:
        space = (Dimension("x", "0", "1"),)
        yield StartSearch2(f"{name}b", space, add_work("w", "search"), "loss", names=("Skill Level",), confirmations=2)
        yield BeginGeneration(f"{name}b", 1, (("0.5",),), "state")
        yield TellCandidate(f"{name}b", 1, 0, "1")
        yield ConfirmSearch(f"{name}b", ("2", "3"))
    if state.cluster.supports(OPTION_SEARCHES):
        tuning, match = f"{name}c", add_work("w", "search")
        yield StartOptionSearch(tuning, (Dimension("p0", "0", "1"),), match, "score", names=("Margin[0]",))
        yield BeginGeneration(tuning, 1, (("0.5",),), "state")
        yield TellCandidate(tuning, 1, 0, "1")
        if state.cluster.supports(SEARCH_OPTIMA):
            yield RecordSearchOptimum(tuning, ("0.4",))
        if name == "search0":
            yield EndSearch(tuning, "failed", "test")
    if row is None:
        yield StartSearch(name, (Dimension("x", "0", "1"),), add_work("w", "search"), "loss", patience=3)
        return
    values = tuple((str(rng.random()),) for _ in range(3))
    yield BeginGeneration(name, row.generation + 1, values, "state")
    for number in range(rng.randint(0, 3)):
        yield add_work(build_search_item_id(name, row.generation + 1, number), "search")
        yield TellCandidate(name, row.generation + 1, number, str(rng.randint(-9, 9)))
    if rng.random() < 0.2:
        yield EndSearch(name, rng.choice(("completed", "cancelled", "failed")), "test")
        yield VoidNodeMatches(PEERS[0], "a broken node", state.now_ms - 1_000)


def _origins(state: State, rng: random.Random) -> Iterator[Command]:
    model = rng.choice(list(state.models) or [digest_of("nothing")])
    yield KeepModel(model, rng.random() < 0.6)
    yield ReproduceModel(model, f"again{rng.randrange(40)}", 1)


def _branches(state: State, rng: random.Random) -> Iterator[Command]:
    parent = rng.choice(CONFIGS)
    name = f"{parent}.b{rng.randrange(4)}"
    if name not in state.branches:
        changes = {"weight": str(rng.randint(1, 9))}
        yield StartBranches((BranchSpec(name, parent, "b", changes, anew=rng.random() < 0.3),))
    elif state.branches[name].is_comparison_due:
        yield CompareBranch(name)
    elif rng.random() < 0.1:
        yield EndBranch(name, rng.choice(("completed", "failed")), "test")
    elif rng.random() < 0.1:
        yield TakeOverBranch(name, "test")
        if rng.random() < 0.5:
            yield TakeBackBranch(name, "test")


def _populations(state: State, rng: random.Random) -> Iterator[Command]:
    names = [f"{CONFIGS[0]}.p{n}" for n in range(3)]
    members = (BranchSpec(name, CONFIGS[0], "p", {"weight": "5"}, shares_games=True) for name in names)
    yield StartPopulation(tuple(members), {"weight": "1..9"}, 9, 1)
    weakest, strongest = rng.sample(names, 2)
    elo, changes = {weakest: (-60, 20), strongest: (60, 20)}, {"weight": str(rng.randint(1, 9))}
    yield EndRound(f"{CONFIGS[0]}.p", Round(rng.randint(1, 20), elo, weakest, strongest, changes))


def _windows(state: State, rng: random.Random) -> Iterator[Command]:
    if rng.random() < 0.1:
        name = f"windowed{rng.randrange(90)}"
        yield AddWork3(name, "training", rng.choice(CONFIGS), template="run", window_games=rng.randint(1, 99))
    if state.artifacts and rng.random() < 0.1:
        yield RemoveArtifacts("a test", (rng.choice(list(state.artifacts)),))
    if state.peers and rng.random() < 0.05:
        fields = f"{rng.randrange(9):064x}", 5, rng.choice(CONFIGS), rng.choice(list(state.peers)), "net.bin.gz"
        is_initial = state.cluster.supports(AddInitialModel.required_level) and rng.random() < 0.5
        yield AddInitialModel(*fields) if is_initial else AddModel(*fields)


def generate_gauntlet_games(state: State) -> Iterator[Command]:
    """Play the games of running gauntlets, which the random commands rarely do before a gauntlet is abandoned."""
    for name, gauntlet in state.gauntlets.items():
        spec, work = gauntlet.spec, state.work.get(f"games-{name}")
        if gauntlet.status != "running" or gauntlet.tally:
            continue
        if work is None:
            yield AddWork(f"games-{name}", "evaluation", spec.config, priority=100, gauntlet=name)
            yield ClaimWork(f"claim-{name}", "judge", ("evaluation",), (spec.config,))
        elif work.status == "claimed":
            match = build_pair_result(f"{spec.candidate}@policy-only", spec.opponent, wins=spec.floor_games)
            yield CompleteJob(work.job, state.jobs[work.job].fence, match=match)


def _configs(state: State) -> tuple[str, ...]:
    return (*CONFIGS, *state.branches)


def generate_token_commands(state: State, rng: random.Random) -> Iterator[Command]:
    number, peer = rng.randrange(12), rng.choice(PEERS)
    joins = [name for name, row in state.tokens.items() if row.scope is Scope.JOIN]
    scope = rng.choice(tuple(Scope))
    made = CreateToken(
        f"token{number}",
        scope,
        digest_of(f"secret{number}.{rng.randrange(3)}"),
        peer if scope is Scope.NODE else "",
        rng.choice((0, 9_000)),
        rng.choice((0, 2)) if scope is Scope.JOIN else 0,
    )
    level_4 = (CreateEphemeralJoinToken(made.name, made.sha256), RevokeJoinToken(joins[0] if joins else "token0"))
    yield rng.choice(
        (
            SignedCommand("root", made),
            SignedCommand("root", IdempotentCommand(f"request{rng.randrange(40)}", state.now_ms + 8_000, made)),
            RevokeToken(rng.choice(list(state.tokens) or ["token0"]), "test"),
            RedeemToken(rng.choice(joins or ["token0"]), peer, digest_of(f"{peer}{rng.randrange(2)}")),
            RecordAuditEvent("root", "shutdown", peer),
            *(level_4 if state.cluster.feature_level >= 4 else ()),
        )
    )
    if state.cluster.supports(NODE_KEYS):
        if rng.random() < 0.5:
            yield CreateToken(f"node:{peer}", Scope.NODE, digest_of(f"own secret {peer}"), peer)
        yield SetNodeKey(peer, digest_of(f"key{number}"))


_MAKERS = {
    _beats: 10, _join: 2, _operate: 1, _add: 14, _bind: 16, _work_on: 24, _files: 2, _judge: 3, _matches: 2, _again: 2,
}  # fmt: skip


def _ratings(state: State, rng: random.Random) -> Iterator[Command]:
    config = rng.choice(CONFIGS)
    yield RecordRating(config, state.index.champions.get(config, digest_of("nothing")), rng.choice((None, 300, 900)))


def _node_problems(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(NODE_PROBLEMS):
        return
    codes = rng.sample(list(NodeProblemCode), rng.randrange(3))
    problems = tuple(NodeProblem(code, "a problem") for code in codes)
    has_failing_task = state.cluster.supports(FAILING_TASKS) and len(codes) == 1
    yield ReportNodeProblems(rng.choice(PEERS), problems, (("training", "a crash"),) if has_failing_task else ())
    if state.cluster.supports(DISPLACED_PROCESSES):
        yield ReportDisplacement(rng.choice(PEERS), rng.randrange(3), "original", "http://original:1")
    if state.cluster.supports(UNKNOWN_JOB_REPORTS):
        yield ReportUnknownJob(rng.choice(PEERS), "newer-than-backup.1", rng.randrange(3))


def _orphans(state: State, rng: random.Random) -> Iterator[Command]:
    name, kind = rng.choice(PEERS), rng.choice(("model", "games"))
    yield ReportOrphans(name, {name: rng.randrange(3)})
    yield RegisterOrphan(
        digest_of(f"orphan {kind} {rng.randrange(9)}"),
        5,
        kind,
        (name,),
        rng.choice(CONFIGS),
        counts={"games": 3} if kind == "games" else {},
        status=rng.choice(tuple(ModelStatus)),
        generation=rng.choice((None, 0, 40)),
    )
    if state.cluster.feature_level >= 5:
        yield ReportOrphanedStates(name, tuple(rng.sample(CONFIGS, rng.randrange(2))))
        number, config = rng.randrange(9), rng.choice(CONFIGS)
        model, training_state = digest_of(f"recovered model {number}"), digest_of(f"recovered state {number}")
        origin = Origin(rng.randrange(2_000), "train.1", training_state, rng.choice((None, 5)))
        yield RegisterOrphan2(model, 5, "model", (name,), config, status=rng.choice(tuple(ModelStatus)), origin=origin)
        if rng.random() < 0.5:
            yield RegisterOrphan2(training_state, 5, "training-state", (name,), config, origin=Origin(origin.seq))


def _connections(state: State, rng: random.Random) -> Iterator[Command]:
    if state.cluster.supports(DISCONNECTED_VOTERS) and (node := state.peers.get(rng.choice(PEERS))):
        yield ReportPeerConnection(node.peer, node.incarnation, disconnected=True)
        if rng.random() < 0.9:
            yield ReportPeerConnection(node.peer, node.incarnation, disconnected=False)


def _wall_times(state: State, rng: random.Random) -> Iterator[Command]:
    if state.cluster.supports(CLOCK_GAPS):
        yield RecordWallTime(state.now_ms + rng.randrange(100_000), rng.randrange(state.now_ms + 1_000))


def _reviews(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(NODE_REVIEWS):
        return
    test, node = rng.choice([*state.plans, *state.gauntlets, "unknown"]), rng.choice((*PEERS, "judge"))
    yield HoldVerdict(test, rng.choice((None, *HoldKind)), (node,), "in doubt")
    if rng.random() < 0.3:
        yield ExcludeNode(test, node, "its results deviate")
    if rng.random() < 0.1:
        yield AbandonPlan(test, "the build failed:\nengine.c:1: error")
    yield RecheckVerdict(test, rng.choice((0, 2)), withdraw=rng.random() < 0.5)


def _selfplay_exclusions(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(DEVIATING_GAMES):
        return
    config, node = rng.choice([*state.configs(), "unknown"]), rng.choice(PEERS)
    if state.selfplay_samples:
        config, node = rng.choice(sorted((row.config, row.node) for row in state.selfplay_samples.values()))
    yield ExcludeFromSelfplay(config, node, "its games deviate", rng.choice((0, state.now_ms // 2)))
    yield ReadmitToSelfplay(rng.choice(PEERS), trust=rng.random() < 0.3)


def _config_controls(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(CONFIG_CONTROLS):
        return
    config = rng.choice([*state.configs(), "unknown"])
    limit = NewLimit(rng.choice(tuple(LimitKind)), rng.randrange(3))
    yield from (PauseConfigAtLimit(config, kind) for kind in LimitKind)
    yield rng.choice((PauseConfig(config, "a test"), ResumeConfig(config), ResumeConfig(config, (limit,))))
    yield ChangeConfig(config, overrides=rng.choice((None, {"weight": "3"})), limits=(limit,))


def _independent_stages(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(INDEPENDENT_STAGES) or not state.stored_configs:
        return
    key, config = rng.choice(sorted(state.stored_configs.items()))
    training = replace(config.training, pacing=rng.choice(("lockstep", "independent", "independent")))
    yield ChangeSetting(f"config/{key}", settings_codec.encode(replace(config, training=training)))
    yield ResizeConfig(key, Sizes(*(rng.randrange(1, 100) for _ in range(6))))
    if state.models:
        model = state.models[rng.choice([*state.models])]
        yield SkipCandidate(model.config, model.digest)


def _uncertain_losses(state: State, rng: random.Random) -> Iterator[Command]:
    if state.cluster.supports(SOUND_MODELS):
        name = rng.choice([*state.gauntlets, "unknown"])
        yield ConcludeGauntlet3(name, "inconclusive", Evidence("gauntlet"), is_sound=False)


def _trends(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(STRENGTH_TRENDS):
        return
    config = rng.choice(_configs(state))
    champion, row = state.index.champions.get(config, digest_of("nothing")), state.training_lines.get(config)
    finding = TrendFinding(rng.choice(tuple(TrendVerdict)))
    trend = Trend(champion, 0, 1, champion, "conditions", 0, (TrendPoint(0, 1_000, -20, 900_000, 40),), finding)
    yield RecordTrend(config, trend, (row and row.trend_seq) or 0)


def _row_origins(state: State, rng: random.Random) -> Iterator[Command]:
    if not state.cluster.supports(ORIGINS):
        return
    config, number = rng.choice(_configs(state)), rng.randrange(300)
    if head := find_head(state, config):
        training = AddWork(f"item{number}", "training", config, template="run", inputs=(Input("init", head.model),))
        yield add_item_origin(training, build_pipeline_origin(Purpose.TRAINING))
    selfplay = AddWork(f"games{number}", "selfplay", config, template="run")
    yield add_item_origin(selfplay, build_pipeline_origin(Purpose.SELFPLAY))
    requested = RowOrigin(rng.choice((Creator.ADMIN, Creator.USER)), Purpose.REQUEST)
    yield AttributedCommand(requested, AddWork(f"selfplay-{config}-{number}", "selfplay", config, ttl_ms=30_000))
    endings = (
        CancelWork(rng.choice([*state.work, "unknown"]), "a test"),
        ConcludeGauntlet(rng.choice([*state.gauntlets, "unknown"]), "abandoned", Evidence("gauntlet")),
        EndPlan(rng.choice([*state.plans, "unknown"]), "abandoned"),
    )
    yield add_reason_code(rng.choice(endings), rng.choice(tuple(ReasonCode)))
    digest, origin = (
        digest_of(f"recovered state {number}"),
        rng.choice((requested, build_pipeline_origin(Purpose.TRAINING))),
    )
    yield RegisterOrphan3(
        digest, 5, "training-state", (rng.choice(PEERS),), config, origin=Origin(number), row_origin=origin
    )


#: Generators of the commands and settings of feature level 2.
LEVEL_2_MAKERS = (_plans, _searches, _chained, _second_thoughts, _machines)
LEVEL_3_MAKERS = (_origins, _branches, _populations)
LEVEL_4_MAKERS = (
    _checkpoints,
    _config_controls,
    _connections,
    _independent_stages,
    _node_problems,
    _input_transfers,
    _output_uploads,
    _orphans,
    _ratings,
    _resumptions,
    _row_origins,
    _reviews,
    _selfplay_exclusions,
    _trends,
    _uncertain_losses,
    _wall_times,
    _windows,
    generate_command_runs,
    gang_commands,
    generate_deletion_commands,
    generate_growth_commands,
    generate_replacement_commands,
    generate_sweep_commands,
)

"""Retention in random histories of the whole loop: nothing needed is deleted, and nothing else is kept forever."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import expire_artifacts, find_expired_artifacts
from statemachine.commands.artifacts import AddGames, AddHolder, DropHolder, RegisterArtifact, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeOverBranch
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.models import KeepModel
from statemachine.commands.plans import StartPlan
from statemachine.errors import Done
from statemachine.models.collapses import find_sound_model
from statemachine.models.rejections import was_skipped
from statemachine.models.trends import get_trend
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK
from statemachine.settings import Retention
from statemachine.settings.game_configs import Stage, Step
from statemachine.types import Format, Input, Output
from statemachine.work import window as work_window
from statemachine.work.window import totals_with_shared_games
from statemachine.work.window_size import compute_window_size_in_games
from tests.support.fleet import Fleet
from tests.support.state_machine import add_work, change_setting, digest_of

GAME = "connect4_2p"
NODE = "node-0"
WORK_MS = 20_000


class History(Fleet):
    """One config with an export step. Every job also leaves a report, and users act at random."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)

        def score(work: str) -> int:
            # All jobs of a match get one score, or the match would wait because its nodes disagree.
            match_name, _, _ = work.rpartition("-")
            return random.Random(f"{seed} {match_name}").choice((1, 3, 4))

        super().__init__(peers=3, slots=2, score=score)
        del self.policies["retention"]
        for key, config in self.state.configs().items():
            training = replace(config.training, window_games=800, window_growth_percent=rng.choice((0, 20)))
            steps = (Step("export", Stage("training")),)
            self.apply(
                change_setting(f"config/{key}", replace(config, enabled=key == GAME, training=training, steps=steps))
            )
        self.apply(change_setting("retention", Retention(WORK_MS, 1, 1, rng.randint(1, 2), 1, rng.randint(0, 1))))
        #: Uploads, and outputs of work items that users submitted.
        self.of_users: set[str] = set()

    def result(self, job: Job) -> CompleteJob:
        if job.work_type == "analysis":
            self.of_users.add(digest_of(job.job))
            return CompleteJob(job.job, job.fence, outputs=(Output("out", digest_of(job.job), 9, "dataset"),))
        result = super().result(job)
        report = Output("report", digest_of(f"of {job.job}"), 9, "report")
        item = self.state.work[job.work]
        # A sequential test cancels its last items, whose outputs are then not recorded.
        if item.spec.gauntlet in self.state.plans and item.status in OPEN_WORK:
            self.of_users.add(report.digest)
        return replace(result, outputs=(*result.outputs, report))

    def act(self) -> None:
        rng, state, name = self.rng, self.state, f"n{self.machine.index}"
        file = rng.choice(list(state.artifacts.values()))
        model, branch = rng.choice(list(state.models)), rng.choice([*state.branches, "none"])
        games = [row for row in state.artifacts.values() if row.kind == "games"]
        choices = [
            [AddGames(digest_of(name), 9, GAME, NODE, rng.choice((10, 5_000)))],
            [RegisterArtifact(digest_of(name), 9, rng.choice(("input", "dataset", "report")), GAME, NODE)],
            [add_work(name, "analysis", GAME, template="training", inputs=(Input("data", file.digest),))],
            [DropHolder(row.digest, holder) for row in games[-1:] for holder in row.holders],
            [AddHolder(row.digest, NODE) for row in games],
            [RemoveArtifacts("bad", (row.digest,)) for row in games[-1:]],
            [KeepModel(model, rng.random() < 0.7)],
            [StartPlan(name, GAME, Format.FIXED, (f"{model}@policy-only", "random"), 4)],
            [StartBranches((BranchSpec(f"{GAME}.{name}", GAME, name),))] if len(state.branches) < 3 else [],
            [rng.choice((EndBranch(branch, "cancelled", "enough"), TakeOverBranch(branch, "better")))],
            [
                command
                for job in self.list_live_jobs()[:1]
                for command in (ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", "bug"))
            ],
        ]
        commands = rng.choice(choices)
        self.apply(*commands)
        self.of_users.update(
            command.digest for command in commands if isinstance(command, (RegisterArtifact, AddGames))
        )
        self.of_users.difference_update(*(c.digests for c in commands if isinstance(c, RemoveArtifacts)))

    def needed(self) -> set[str]:
        """Compute from the rows, without the indexes that retention reads, which files must not be deleted."""
        state = self.state
        files = set(self.of_users)
        files.update(d for row in state.work.values() if row.status in OPEN_WORK or row.kept for d in row.reads)
        files.update(row.digest for row in state.models.values() if row.kept or row.status == "champion")
        files.update(row.digest for row in state.models.values() if row.status == "candidate" and not row.failed_tests)
        files.update(row.model for row in state.branches.values() if row.status == "running")
        files.update(p[:64] for row in state.plans.values() if row.status == "running" for p in row.spec.players)
        for key, config in state.configs().items():
            totals = totals_with_shared_games(state, key)
            window = compute_window_size_in_games(config.training, totals.champion_game_count if totals else 0)
            files.update(
                row.digest for row in work_window.select_training_window(state, key, window, only_available=True)
            )
        return files

    def expire(self) -> None:
        needed = self.needed()
        while commands := expire_artifacts(self.state):
            assert needed.isdisjoint(command.digest for command in commands)
            assert all(result == Done(True) for result in self.apply(*commands))

    def run(self, turns: int, *, acting: bool) -> None:
        for _ in range(turns):
            self.run_round()
            if acting and self.state.models:
                self.act()
            self.expire()


@pytest.mark.system
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long("test-slow")) for seed in range(3, 6))]
)
def test_nothing_needed_is_deleted_and_nothing_else_is_kept_forever(seed: int) -> None:
    history = History(seed)
    state = history.state
    history.run(60, acting=True)
    history.apply(*(EndBranch(branch, "cancelled", "enough") for branch in state.branches))
    history.apply(*(KeepModel(digest, False) for digest in state.models))
    history.apply(*(AddHolder(digest, NODE) for digest in state.artifacts))
    before = {row.digest for row in state.artifacts.values() if row.kind != "model"}
    assert {"games", "dataset", "report"} <= {state.artifacts[digest].kind for digest in before}
    for _ in range(20):
        history.run(10, acting=False)
        # The by-products of a training live as long as its model.
        model_jobs = {row.job for row in state.artifacts.values() if row.kind == "model"}
        left = {digest for digest in before & state.artifacts.keys() if state.artifacts[digest].job not in model_jobs}
        if left <= history.of_users:
            break
    assert [state.artifacts[digest] for digest in left - history.of_users] == []
    assert history.of_users <= state.artifacts.keys()
    for key in (GAME, *state.branches):
        models = [row for row in state.models.values() if row.config == key and row.digest in state.artifacts]
        trend, sound = get_trend(state, key), find_sound_model(state, key)
        exempt_models = (trend and trend.reference, trend and trend.best, sound and sound.model)
        kept = ["skipped" if was_skipped(row) else row.status for row in models if row.digest not in exempt_models]
        # One additional model of each status may be playing a match.
        assert kept.count("former") <= state.retention.former_models + 1
        assert max(kept.count("rejected"), kept.count("skipped")) <= state.retention.rejected_models + 1


@pytest.mark.system
@pytest.mark.parametrize("seed", range(3))
def test_an_import_never_makes_a_played_file_expire(seed: int) -> None:
    history = History(seed)
    state = history.state

    def expired_played() -> set[str]:
        rows = (state.artifacts[digest] for digest, _ in find_expired_artifacts(state))
        return {row.digest for row in rows if row.kind == "games" and row.job}

    for number in range(30):
        history.run(1, acting=True)
        history.run_round()
        before, digest = expired_played(), digest_of(f"import {number}")
        # No time passes, because the games of a finished branch expire with time.
        history.apply(AddGames(digest, 9, GAME, NODE, 10 ** history.rng.randint(0, 8)), step_ms=0)
        assert expired_played() <= before
        if history.rng.random() < 0.7:
            history.apply(RemoveArtifacts("a wrong count", (digest,)), step_ms=0)
            assert expired_played() <= before

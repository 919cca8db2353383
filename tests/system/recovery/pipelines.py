"""One loss interrupts 16 pipelines: during and just after each stage, with and without a training state.

Until the loss, commands occupy all slots of the other machines, so every job and every first copy is on the victim.
The voters stay occupied until a follower has taken over the work, because a follower learns of a loss last.
"""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from statemachine.schema.jobs import LIVE_JOB, Actual
from tests.support.waiting import wait_until
from tests.system.recovery.programs import Start, write_project
from tests.system.recovery.site import SETUP_S, Site, open_site

#: The last stage is never released, which ends each pipeline.
STAGES = ("selfplay", "training", "export", "gating", "next-training")
CPU_SLOTS = 64
#: The limit allows for a busy machine, but not for a wait until the node is dead (180 s) or a lease expires (300 s).
LIMIT_S = 110.0
#: The time for the remaining jobs of all pipelines.
FINISH_S = 150.0
ABSENCE_S = 120.0
POLL_S = 1.0
USER_ITEM = "user-job"


class Pipeline(NamedTuple):
    moment: str
    stage: str
    project: str

    @property
    def config(self) -> str:
        return "-".join(self)

    @property
    def interrupted_stage(self) -> str:
        return self.stage if self.moment == "during" else STAGES[STAGES.index(self.stage) + 1]


PROJECTS = ("plain", "state")
PIPELINES = [Pipeline(*values) for values in itertools.product(("during", "after"), STAGES[:-1], PROJECTS)]
#: A verdict takes many jobs, so only these configs finish their gating tests.
GATED_CONFIGS = {"during-gating-state", "after-gating-plain"}
#: The replacements of these jobs still run when the victim returns. All others have completed by then.
OVERLAPPING = [Pipeline("during", stage, "state") for stage in ("training", "export", "gating")]


def measure_pipelines(folder: Path, role: str, fault: str, *, returns: bool = False) -> dict[str, float]:
    """Return for each config the seconds from the loss until its interrupted stage runs on another machine."""
    with open_site(folder, role, CPU_SLOTS) as site:
        scenario = Scenario(site)
        try:
            return scenario.run(fault, returns=returns)
        except AssertionError:
            (folder / "state.json").write_text(site.run_cli("state", "dump"))
            raise


class Scenario:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._programs = site.programs
        self._victim = site.victim.name
        #: Decides which programs finish at once in the current phase.
        self._may_finish: Callable[[Start], bool] = self._precedes_held_stage

    def run(self, fault: str, *, returns: bool) -> dict[str, float]:
        self._start_pipelines_on_victim()
        self._complete_stages_just_before_loss()
        held_stages = {(pipeline.config, pipeline.stage) for pipeline in OVERLAPPING if returns}
        lost_at_s = time.time()
        with self._site.lose_victim(fault):
            (self._site.cluster.folder / "loss").write_text(f"{lost_at_s} {self._victim}\n")
            self._may_finish = self._is_needed_for_restart
            self._wait_for_none(self._list_interrupted_configs, "the interrupted work", LIMIT_S)
            times = {pipeline.config: self._list_restarts(pipeline)[0].at_s - lost_at_s for pipeline in PIPELINES}
            self._may_finish = lambda start: (
                start.machine != self._victim and (start.config, start.stage) not in held_stages
            )
            if returns:
                wait_until(lambda: self._release_until(lost_at_s + ABSENCE_S), "the return", SETUP_S, interval_s=POLL_S)
            else:
                self._verify_results()
            assert self._site.read_table("work")[USER_ITEM]["status"] == "running", "the user's job lost its lease"
        if returns:
            self._wait_for_none(self._list_items_with_two_jobs, "one job of each item to stop", LIMIT_S)
            self._may_finish = lambda start: True
            self._wait_for_none(lambda: self._list_incomplete([USER_ITEM]), "the user's job", LIMIT_S)
            self._verify_results()
            start_failures = self._site.read_table("peers")[self._victim].get("start_failures")
            assert not start_failures, f"the returned node is avoided: {start_failures}"
        assert len(self._programs.list_starts(item=USER_ITEM)) == 1, "the user's job ran twice"
        return times

    def _start_pipelines_on_victim(self) -> None:
        site = self._site
        for node in site.survivors:
            site.submit_command("filler", f"fill-{node.name}", "--node", node.name, "--needs", f"cpu_slots={CPU_SLOTS}")
        wait_until(lambda: len(self._programs.list_held()) == len(site.survivors), "full survivors", SETUP_S)
        site.submit_command("command", USER_ITEM)
        for project in PROJECTS:
            configs = [pipeline.config for pipeline in PIPELINES if pipeline.project == project]
            write_project(site.cluster.folder / project, configs, has_state=project == "state")
            site.run_cli("projects", "add", str(site.cluster.folder / project), "--no-try")
        self._wait_for_none(
            lambda: [pipeline.config for pipeline in PIPELINES if not self._list_held(pipeline)], "the stages", SETUP_S
        )

    def _complete_stages_just_before_loss(self) -> None:
        self._site.assign_leader()
        # A loss just after a heartbeat takes the longest to detect.
        heard_at_ms = self._read_heartbeat_ms()
        wait_until(lambda: self._read_heartbeat_ms() > heard_at_ms, "a heartbeat", SETUP_S, interval_s=0.5)
        starts = [self._list_held(pipeline)[0] for pipeline in PIPELINES if pipeline.moment == "after"]
        for start in starts:
            self._programs.release(start)
        items = [start.item for start in starts]
        wait_until(lambda: not self._list_incomplete(items), "the stages to complete", SETUP_S, interval_s=0.2)

    def _verify_results(self) -> None:
        self._wait_for_none(self._list_unfinished_configs, "a promotion and the next training job", FINISH_S)
        model_counts = Counter(model["config"] for model in self._site.read_table("models").values())
        assert model_counts == {pipeline.config: 2 for pipeline in PIPELINES}, f"models by config: {model_counts}"
        failed_items = [name for name, item in self._site.read_table("work").items() if item["failed_on"]]
        assert not failed_items, f"the loss counted as a failure of {failed_items}"

    def _wait_for_none(self, list_remaining: Callable[[], list[str]], description: str, timeout_s: float) -> None:
        """Let programs finish until nothing remains. The error after the timeout lists what remains."""

        def check_remaining() -> bool:
            self._release_programs()
            remaining = list_remaining()
            assert not remaining, remaining
            return True

        wait_until(check_remaining, description, timeout_s, interval_s=POLL_S, retry_on=(AssertionError,))

    def _release_until(self, end_s: float) -> bool:
        self._release_programs()
        return time.time() >= end_s

    def _release_programs(self) -> None:
        for start in self._programs.list_held():
            is_last = start.stage == STAGES[-1] or (start.stage == "gating" and start.config not in GATED_CONFIGS)
            if not is_last and self._may_finish(start):
                self._programs.release(start)

    def _precedes_held_stage(self, start: Start) -> bool:
        pipeline = next((pipeline for pipeline in PIPELINES if pipeline.config == start.config), None)
        if pipeline is None or STAGES.index(start.stage) >= STAGES.index(pipeline.stage):
            return False
        return start == self._programs.list_starts(config=start.config, stage=start.stage)[0]

    def _is_needed_for_restart(self, start: Start) -> bool:
        """Select the follower's filler, and the self-play without which an interrupted training has no games."""
        if start.machine == self._victim or start.machine in self._site.cluster.voting:
            return False
        lacks_games = start.config.startswith(("after-selfplay", "after-gating"))
        return start.stage == "filler" or (start.stage == "selfplay" and lacks_games)

    def _read_heartbeat_ms(self) -> int:
        return self._site.read_table("peers")[self._victim]["heard_at_ms"]

    def _list_held(self, pipeline: Pipeline) -> list[Start]:
        return self._programs.list_held(config=pipeline.config, stage=pipeline.stage, machine=self._victim)

    def _list_restarts(self, pipeline: Pipeline) -> list[Start]:
        starts = self._programs.list_starts(config=pipeline.config, stage=pipeline.interrupted_stage)
        return [start for start in starts if start.machine != self._victim]

    def _list_interrupted_configs(self) -> list[str]:
        return [pipeline.config for pipeline in PIPELINES if not self._list_restarts(pipeline)]

    def _list_unfinished_configs(self) -> list[str]:
        models = self._site.read_table("models").values()
        promoted = {model["config"] for model in models if model["generation"] and model["promoted_at_ms"]}
        training = {start.config for start in self._programs.list_starts(stage=STAGES[-1])}
        return sorted((GATED_CONFIGS - promoted) | ({pipeline.config for pipeline in PIPELINES} - training))

    def _list_incomplete(self, items: list[str]) -> list[str]:
        work = self._site.read_table("work")
        return [item for item in items if work[item]["status"] != "completed"]

    def _list_items_with_two_jobs(self) -> list[str]:
        # A program that this test holds back becomes late, and then runs beside its replacement until it is released.
        jobs = (job for job in self._site.read_table("jobs").values() if not job.get("late"))
        job_counts = Counter(job["work"] for job in jobs if Actual(job["actual"]) in LIVE_JOB)
        return [item for item, count in job_counts.items() if count > 1]

"""New models play a short baseline check before gating. A model that cannot play is rejected immediately, whatever its
origin.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.validation import advance_candidate_baseline_checks
from ringrift_cluster.controllers.work_items import LOST_INPUT_REASON
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from statemachine import queries
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.work import AddWork, CancelWork2
from statemachine.schema.jobs import Job
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import MatchResult, ReasonCode, Tally
from tests.support.fleet import Fleet
from tests.support.messages import numbers_in
from tests.support.state_machine import digest_of

pytestmark = pytest.mark.system

KEY = "connect4_2p"
NOISE = digest_of("noise")


def learning(**options: object) -> Fleet:
    """A cluster whose configs have had their first promotions."""
    fleet = Fleet(**options)  # type: ignore[arg-type]
    while min((t.promotions for t in fleet.state.totals.values()), default=0) < 1 or len(fleet.state.totals) < 3:
        fleet.run_round()
    return fleet


def finish(fleet: Fleet, job: Job) -> None:
    """Complete a job, or fail it if its inputs include the corrupt model file."""
    if any(i.digest == NOISE for i in fleet.state.work[job.work].spec.inputs):
        error = "bad magic number"
        fleet.apply(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", error, 1))
    else:
        fleet.finish_job(job)


def until_judged(fleet: Fleet, turns: int = 60) -> ModelStatus:
    for _ in range(turns):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            finish(fleet, job)
        fleet.send_heartbeats()
        if fleet.state.models[NOISE].status is not ModelStatus.CANDIDATE:
            break
    return fleet.state.models[NOISE].status


def test_an_invalid_model_file_is_rejected_quickly_and_blocks_nothing() -> None:
    fleet = learning()
    fleet.apply(RegisterArtifact(NOISE, 50_000, "model", KEY, "node-0"))
    began = fleet.state.now_ms
    assert until_judged(fleet) is ModelStatus.REJECTED
    assert fleet.state.now_ms - began < 30_000
    row = fleet.state.models[NOISE]
    assert row.evidence is not None
    assert "bad magic number" in row.evidence.note
    assert not any(test.spec.candidate == NOISE for test in fleet.state.gauntlets.values())
    assert fleet.refused == []


def test_a_model_is_not_blamed_for_a_template_with_which_nothing_has_played_yet() -> None:
    fleet = learning()
    template = fleet.state.template("evaluation")
    assert template is not None
    broken = Template(argv=(*template.argv, "--bord"))
    fleet.apply(ChangeSetting("template/evaluation", settings_codec.encode(broken)))
    failed: list[str] = []
    while not failed:
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.work_type == "evaluation":
                fleet.apply(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", "--bord?", 2))
            else:
                fleet.finish_job(job)
        fleet.send_heartbeats()
        rows = [row for row in fleet.state.work.values() if row.work.startswith("validation-")]
        failed = [row.spec.inputs[0].digest for row in rows if row.status == "failed"]
    for _ in range(20):
        fleet.run_policies()
    assert {fleet.state.models[digest].status for digest in failed} == {ModelStatus.CANDIDATE}


def test_a_program_that_does_not_know_the_baseline_still_has_its_models_tested() -> None:
    fleet = Fleet()
    for _ in range(400):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if "random" in fleet.state.work[job.work].spec.params.values():
                said = FailJob(job.job, job.fence, "user", "no player is called random", 2)
                fleet.apply(ReportJob(job.job, job.fence, "running"), said)
            else:
                fleet.finish_job(job)
        fleet.send_heartbeats()
        if fleet.state.totals[KEY].promotions >= 2:
            break
    assert fleet.state.totals[KEY].promotions >= 2


def test_a_validation_whose_model_is_lost_does_not_wait_for_ever() -> None:
    fleet = learning()
    fleet.apply(RegisterArtifact(NOISE, 50_000, "model", KEY, "node-0"))
    (match,) = (
        one
        for one in advance_candidate_baseline_checks(fleet.state)
        if isinstance(one, AddWork) and one.inputs[0].digest == NOISE
    )
    fleet.apply(match, DropHolder(NOISE, "node-0"))
    cancellation = CancelWork2(match.work, LOST_INPUT_REASON, code=ReasonCode.LOST_INPUT)
    assert cancellation in advance_candidate_baseline_checks(fleet.state)
    for _ in range(5):
        fleet.run_round()
    assert fleet.state.work[match.work].status == "cancelled"
    assert fleet.refused == []
    fleet.apply(AddHolder(NOISE, "node-0"))
    new_items = [one for one in advance_candidate_baseline_checks(fleet.state) if isinstance(one, AddWork)]
    assert NOISE in [item.inputs[0].digest for item in new_items], "a model that returns does not skip its check"


def test_noise_in_an_empty_config_does_not_become_its_first_champion() -> None:
    fleet = Fleet()
    fleet.apply(RegisterArtifact(NOISE, 50_000, "model", KEY, "node-0"))
    assert until_judged(fleet) is ModelStatus.REJECTED
    for _ in range(10):
        fleet.run_round()
    assert queries.champion_digest(fleet.state, KEY) not in ("", NOISE)


def test_a_model_that_loses_to_random_play_is_refused_once_the_champion_beats_it() -> None:
    lost = 0

    def score(work: str) -> int:
        return 1 if work.startswith(f"validation-{KEY}") and lost else 4 if "random" in work else 3

    fleet = learning(score=score)
    for _ in range(20):
        fleet.run_round()
    lost = 1
    refused = None
    while refused is None:
        fleet.run_round()
        rejected = (m for m in fleet.state.models.values() if m.evidence and m.evidence.kind == "validation")
        refused = next(rejected, None)
    assert refused.evidence is not None
    assert refused.config == KEY
    assert {20, 80} <= numbers_in(refused.evidence.note)
    assert "random" in refused.evidence.note


@pytest.mark.parametrize(("pairs", "is_rejected"), [(1, False), (20, True)])
def test_a_check_that_was_stopped_after_a_few_games_rejects_no_model(pairs: int, is_rejected: bool) -> None:
    fleet = learning(peers=1, slots=2, score=lambda work: 4 if "random" in work else 3)
    for _ in range(20):
        fleet.run_round()
    fleet.apply(RegisterArtifact(NOISE, 50_000, "model", KEY, "node-0"))
    check = None
    while check is None:
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if NOISE in fleet.state.work[job.work].reads:
                check = job
            else:
                fleet.finish_job(job)
    params = fleet.state.work[check.work].spec.params
    losses = MatchResult(params["participant_a"], "random", (Tally(1, 1, 0, 2 * pairs, 0),), (pairs, 0, 0, 0, 0))
    fleet.apply(
        ReportJob(check.job, check.fence, "running"), CompleteJob(check.job, check.fence, match=losses, stopped=True)
    )
    fleet.run_policies()
    assert (fleet.state.models[NOISE].status is ModelStatus.REJECTED) == is_rejected


def turns(fleet: Fleet, until: Callable[[], object] | None = None, *, failing: Collection[str] = (), most: int) -> None:
    """Run the cluster until the condition `until` holds. Jobs of the work types in `failing` always fail."""
    for _ in range(most):
        if until is not None and until():
            return
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.work_type in failing:
                said = FailJob(job.job, job.fence, "user", "cannot open engine.so", 2)
                fleet.apply(ReportJob(job.job, job.fence, "running"), said)
            else:
                fleet.finish_job(job)
        fleet.send_heartbeats()
    assert until is None, "it did not happen"


def failed_tests(fleet: Fleet) -> str:
    return next((alarm.sentence for alarm in find_state_alerts(fleet.state) if alarm.kind == "failed_tests"), "")


def refused(fleet: Fleet) -> list[Model]:
    """Return the models that were rejected before any gating match."""
    return [m for m in fleet.state.models.values() if m.evidence is not None and m.evidence.kind == "validation"]


@pytest.mark.parametrize("failing", [("evaluation",), ("evaluation", "initial")])
@pytest.mark.parametrize("mended", ["the template", "the machine"])
def test_models_of_an_empty_config_wait_while_the_program_fails_for_all_and_then_go_on(
    failing: tuple[str, ...], mended: str
) -> None:
    fleet = Fleet()
    for key, config in fleet.state.configs().items():
        if key != KEY:
            fleet.apply(ChangeSetting(f"config/{key}", settings_codec.encode(replace(config, enabled=False))))
    given = [digest_of("one"), digest_of("two")]
    fleet.apply(*(RegisterArtifact(digest, 50_000, "model", KEY, "node-0") for digest in given))
    for _ in range(5):
        turns(fleet, failing=failing, most=20)
        fleet.send_heartbeats(step_ms=600_000)
    assert KEY in failed_tests(fleet)
    assert "cannot open engine.so" in failed_tests(fleet)
    assert {fleet.state.models[digest].status for digest in given} == {ModelStatus.CANDIDATE}
    stages = {
        view.stage: view.state
        for view in build_pipeline_status(
            fleet.state, KEY, fleet.state.configs()[KEY], SchedulingExplainer(fleet.state)
        ).stages
    }
    assert "cannot open engine.so" in stages["evaluation"]
    assert bool(queries.champion_digest(fleet.state, KEY)) is ("initial" not in failing)
    if mended == "the template":
        template = fleet.state.template("evaluation")
        assert template is not None
        fleet.apply(ChangeSetting("template/evaluation", settings_codec.encode(replace(template, argv=("sound",)))))
        if "initial" in failing:
            turns(fleet, lambda: queries.champion_digest(fleet.state, KEY) == given[0], most=20)
    else:
        fleet.send_heartbeats(step_ms=4_800_000)
    judged = lambda: all(fleet.state.models[digest].status is not ModelStatus.CANDIDATE for digest in given)  # noqa: E731
    turns(fleet, judged, most=600)
    assert (refused(fleet), failed_tests(fleet), fleet.refused) == ([], "", [])


def test_a_program_that_breaks_while_its_template_stays_the_same_rejects_no_model() -> None:
    fleet = learning()
    known = set(fleet.state.models)
    turns(fleet, lambda: failed_tests(fleet), failing=("evaluation",), most=400)
    new = [digest for digest in fleet.state.models if digest not in known]
    assert new
    assert {fleet.state.models[digest].status for digest in new} == {ModelStatus.CANDIDATE}
    turns(fleet, lambda: any(fleet.state.models[d].status is not ModelStatus.CANDIDATE for d in new), most=600)
    assert refused(fleet) == []

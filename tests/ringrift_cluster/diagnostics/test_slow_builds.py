"""`jobs` and `why` name the build that a starting job waits for."""

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.work import job_views
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.jobs import JobFilter
from tests.statemachine.work.test_slow_builds import VERSION, building


def test_the_version_is_named_wherever_the_job_is_shown() -> None:
    state = building().state
    texts = [
        SchedulingExplainer(state).explain_item(state.work["w1"]).sentence,
        job_views.get_job(state, "w1.1", View()).job.reason,
        *(job_views.list_jobs(state, JobFilter(ended=ended)).active_jobs[0].reason for ended in (False, True)),
    ]
    assert all(VERSION.title in text for text in texts)

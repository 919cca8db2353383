"""`why` names the file that a starting job waits for, its source and the progress."""

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.node_objections import find_nodes_where_item_failed
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.jobs import ReportJob
from statemachine.query_results import Why
from tests.statemachine.jobs.test_input_waits import FILE, INPUTS, create_cluster, create_waiting_job, report_upload
from tests.support.gangs import add_gang_work, assign_gang, latest_members
from tests.support.state_machine import StateMachineCluster, fail_job


def explain(cluster: StateMachineCluster) -> Why:
    return SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w"])


def test_the_explanation_follows_the_transfer() -> None:
    cluster = create_waiting_job()
    (reason,) = explain(cluster).reasons
    assert reason.code == "input_transfer"
    assert all(value in reason.detail for value in (FILE[:12], "holder"))

    cluster.apply_steps(report_upload(done_bytes=250))
    assert all(value in explain(cluster).sentence for value in (FILE[:12], "holder", "voter", "25 %"))

    cluster.apply_steps(AddHolder(FILE, "voter"))
    assert "25 %" not in explain(cluster).sentence

    cluster.apply_steps(AddHolder(FILE, "reader"))
    assert explain(cluster).reasons == ()


def test_the_member_that_delays_a_gang_is_named() -> None:
    cluster = create_cluster()
    cluster.apply_steps(add_gang_work("w", inputs=INPUTS), assign_gang("w", "holder", "reader"))
    cluster.apply_steps(*(ReportJob(job.job, job.fence, "starting") for job in latest_members(cluster, "w")))
    (reason,) = explain(cluster).reasons
    assert all(value in reason.detail for value in (FILE[:12], "reader"))


def test_after_a_failed_transfer_the_item_prefers_other_nodes() -> None:
    cluster = create_waiting_job()
    cluster.apply_steps(fail_job("w", "infrastructure"))
    assert find_nodes_where_item_failed(cluster.state, cluster.state.work["w"]) == {"reader"}

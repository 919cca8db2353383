"""The dashboard shows each sweep by its lines, and retries the failed ones in one step."""

from __future__ import annotations

from statemachine.schema.work import WorkStatus
from tests.support.finished_sweeps import run_sweep, start_shared_job
from tests.support.memory_replica import MemoryReplica
from tests.system.dashboard.page import DIALOG, Page
from tests.system.dashboard.test_session import url  # noqa: F401 - a fixture

# ruff: noqa: F811 - the imported fixture is a parameter

RETRY_BUTTON = "a[href^='#retry-sweep/']"


def test_an_alert_leads_to_the_failed_lines_of_its_sweep_and_their_retry(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    run_sweep(replica, "other", (0, 1))
    run_sweep(replica, "rates", (0, 1, 0, 0, 1))
    page.open(url)
    page.sign_in("admin-secret")
    page.click(".alert a[href*='work_type=rates']")
    page.wait_for("#sweep")
    assert page.numbers("#sweep") == [3, 5, 2]
    assert page.texts("table.paged td:first-child a") == ["rates-5", "rates-2"]
    assert {"other", "rates"} <= set(page.texts("select[name=work_type] option"))
    page.click(RETRY_BUTTON)
    page.submit("fixed")
    page.wait_for_condition(lambda: not page.count(RETRY_BUTTON), "the retry")
    assert page.count("table.paged tbody tr") == 5
    work = replica.live_state().work
    assert [name for name in ("rates-2", "rates-5", "other-2") if work[name].status is WorkStatus.FAILED] == ["other-2"]


def test_a_submit_token_sees_the_progress_but_is_offered_no_retry(page: Page, url: str, replica: MemoryReplica) -> None:
    run_sweep(replica, "rates", (0, 1, 0))
    page.open(f"{url}/#queue")
    page.sign_in("submit-secret")
    page.wait_for("#sweeps")
    assert page.numbers("#sweeps .sweep-progress") == [2, 3, 1]
    page.follow_link("#items?work_type=rates&status=failed", "#sweeps")
    page.wait_for("#sweep")
    assert not page.count(RETRY_BUTTON)
    page.follow_link("#work/rates-2")
    page.wait_for(f"{DIALOG} .missing-scope")


def test_a_shared_job_lists_its_lines_and_has_no_outcome_of_its_own(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    ended_job = run_sweep(replica, "rates", (1, 0))
    start_shared_job(replica, "live", 3)
    page.open(f"{url}/#jobs?work_type=live")
    page.sign_in("admin-secret")
    page.follow_link("#job/live")
    page.wait_for("#lines")
    assert page.texts("#lines a") == ["live-1", "live-2", "live-3"]
    page.run_script("location.hash = arguments[0]", f"#job/{ended_job.job}")
    page.wait_for_text("rates-1", "#lines")
    assert not page.count("h1 [data-state]")
    page.run_script("location.hash = arguments[0]", f"#work/{ended_job.work}")
    page.wait_for(f"{DIALOG} a[href='#items?work_type=rates']")
    assert not page.count(f"{DIALOG} form")


def test_the_results_of_a_line_download_as_a_tar_file(page: Page, url: str, replica: MemoryReplica) -> None:
    run_sweep(replica, "rates", (0, 0))
    page.open(f"{url}/#job/rates-1.1")
    page.sign_in("admin-secret")
    page.wait_for("#outputs button[title$='rates-1.tar']")

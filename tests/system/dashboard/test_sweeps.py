"""The dashboard shows each sweep by its lines, and retries the failed ones in one step."""

from __future__ import annotations

import io
import tarfile
from hashlib import sha256

from executors.storage.directory_archive import ArchiveEntry, pack_entries
from ringrift_cluster.api.context import Services
from statemachine.schema.work import WorkStatus
from tests.support.finished_sweeps import run_sweep, start_shared_job
from tests.support.memory_replica import MemoryReplica
from tests.system.dashboard.page import DIALOG, Page
from tests.system.dashboard.test_session import url  # noqa: F401 - a fixture

# ruff: noqa: F811 - the imported fixture is a parameter

RETRY_BUTTON = "a[href^='#retry-sweep/']"
RECORD_DOWNLOAD = """
HTMLAnchorElement.prototype.click = function () { window.savedName = this.download };
URL.createObjectURL = (blob) => { blob.arrayBuffer().then((data) => { window.bytes = [...new Uint8Array(data)] }) };
"""


def test_an_alert_leads_to_the_failed_lines_of_its_sweep_and_their_retry(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    run_sweep(replica, "other", (0, 1, 0))
    run_sweep(replica, "rates", (0, 1, 0, 1, 0))
    page.open(url)
    page.sign_in("admin-secret")
    page.click(".alert a[href*='work_type=rates']")
    page.wait_for("#sweep")
    assert page.numbers("#sweep") == [3, 5, 2]
    assert page.texts("table.paged td:first-child a") == ["rates-4", "rates-2"]
    assert {"other", "rates"} <= set(page.texts("select[name=work_type] option"))
    page.click(RETRY_BUTTON)
    page.submit("fixed")
    page.wait_for_condition(lambda: not page.count(RETRY_BUTTON), "the retry")
    assert page.count("table.paged tbody tr") == 5
    work = replica.live_state().work
    assert [name for name in ("rates-2", "rates-4", "other-2") if work[name].status is WorkStatus.FAILED] == ["other-2"]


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


def test_the_download_of_a_line_has_only_its_own_results(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    names = ("stdout.log", "größe.txt", "long/" * 40 + "name", "two\nlines")
    files = {f"rates-{number}/{name}": f"{number} {name}".encode() * 70 for number in (1, 2, 10) for name in names}
    stored = io.BytesIO()
    pack_entries({path: ArchiveEntry(size_bytes=len(data), content=data) for path, data in files.items()}, stored)
    services.files.blobs.add(stored.getvalue())
    run_sweep(replica, "rates", (0,) * 11, sha256(stored.getvalue()).hexdigest())
    page.open(f"{url}/#job/rates-1.1")
    page.sign_in("admin-secret")
    page.run_script(RECORD_DOWNLOAD)
    page.click("#outputs button")
    download = page.wait_for_condition(lambda: page.run_script("return window.bytes && [savedName, bytes]"), "the file")
    with tarfile.open(fileobj=io.BytesIO(bytes(download[1]))) as archive:
        saved_files = {member.name: archive.extractfile(member).read() for member in archive}
    assert download[0] == "rates-1.tar"
    assert saved_files == {path: data for path, data in files.items() if path.startswith("rates-1/")}

"""The rows of the table of guarantees. A row is named by the first words of its bullet on the page."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

import pytest

from tests.guarantees.kinds import Kind


class Check(NamedTuple):
    row: str
    #: Why the check does not apply to a kind.
    exceptions: dict[Kind, str]


class IndependentRow(NamedTuple):
    """A guarantee that does not depend on the kind of work."""

    reason: str
    test: str


#: Complete once the modules with the checks have been imported.
CHECKS: list[Check] = []


def checks[Test](row: str, *exceptions: tuple[Kind | Iterable[Kind], str]) -> Callable[[Test], Test]:
    """Run a test for every kind of work, except for the kinds that are given with a reason."""
    reasons = {
        kind: reason for kinds, reason in exceptions for kind in ((kinds,) if isinstance(kinds, Kind) else kinds)
    }
    CHECKS.append(Check(row, reasons))
    return pytest.mark.parametrize("kind", [kind for kind in Kind if kind not in reasons], ids=lambda kind: kind.name)


INDEPENDENT_ROWS = {
    "Under a systemd unit": IndependentRow(
        "The unit asks the node to stop its jobs, which the row `A job survives a crash` checks for each kind.",
        "tests/system/cluster/test_machine_shutdown.py::test_the_item_resumes_elsewhere_after_the_machine_is_gone",
    ),
    "The command line applies": IndependentRow(
        "One test tries each option of each command in each of its modes.",
        "tests/ringrift_cluster/cli/option_effects/test_option_effects.py"
        "::test_each_option_has_an_effect_or_is_refused_in_each_mode",
    ),
    "A node offers only": IndependentRow(
        "A node states its resources before it has any work.",
        "tests/executors/agent/test_gpu_monitor.py::test_foreign_gpu_processes_and_lost_gpus_are_reported",
    ),
    "A node ID belongs": IndependentRow(
        "A clone is refused when it joins, before it has any work.",
        "tests/executors/agent/test_clones.py::test_a_copy_of_a_running_node_is_refused_and_its_job_goes_on",
    ),
    "A file enters": IndependentRow(
        "The store verifies a file by its digest, and does not know its producer.",
        "tests/ringrift_cluster/test_artifact_verification.py::test_corrupt_copy_is_removed_withdrawn_and_fetched_again",
    ),
    "An interrupted upload": IndependentRow(
        "An upload names only a digest and an offset.",
        "tests/ringrift_cluster/test_resumed_uploads.py::test_an_upload_advances_although_every_chunk_is_cut",
    ),
    "A test keeps its game records": IndependentRow(
        "Only the pipeline's evaluations and those of A/B tests belong to a test.",
        "tests/statemachine/work/test_retention_of_tests.py::test_retention_counts_from_the_end_of_the_test",
    ),
    "An import never replaces": IndependentRow(
        "An import runs in the command line, and is no work item.",
        "tests/executors/game_records/test_importer.py::test_lines_in_a_legacy_code_page_keep_their_bytes",
    ),
    "A job with a GPU does not start": IndependentRow(
        "The check is part of the step that builds a code version, which every job of a project passes.",
        "tests/executors/agent/test_torch_checks.py::test_a_torch_that_cannot_use_the_gpu_fails_the_build",
    ),
    "A download reports": IndependentRow(
        "The client applies these rules to the local path of any file.",
        "tests/ringrift_cluster/cli/commands/test_download_replacement.py"
        "::test_an_interrupted_transfer_leaves_the_old_file",
    ),
    "No node evicts": IndependentRow(
        "Eviction counts the holders of a file, whichever job has produced it.",
        "tests/ringrift_cluster/test_artifact_eviction.py::test_eviction_is_lru_and_keeps_the_last_copy",
    ),
    "After a restore": IndependentRow(
        "A node reports its whole store at once.",
        "tests/ringrift_cluster/test_orphans.py"
        "::test_a_node_reports_its_states_after_a_restore_only_when_it_has_listed_its_store",
    ),
    "The expiry of old jobs": IndependentRow(
        "Standings, verdicts, lineages and bills are summaries in rows of their own, which no kind of item owns.",
        "tests/statemachine/deletion/test_details.py::test_a_match_expires_and_its_summaries_remain",
    ),
    "A build, an installation": IndependentRow(
        "The node syncs these directories in the same way for every job.",
        "tests/system/power_cuts/test_power_cuts.py::test_a_build_survives",
    ),
}

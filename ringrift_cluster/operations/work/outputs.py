"""Lists the output files of a work item or a test."""

from __future__ import annotations

from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.operations.work.command_results import find_results_of_item, get_job_with_results
from ringrift_cluster.operations.work.item_views import require_work_item
from ringrift_cluster.operations.work.sweeps import require_work_type
from ringrift_cluster.protocol.outputs import OutputFile, OutputFilter, OutputList
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.generated_ids import build_result_directory_name
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import Output


def list_output_files(state: State, query: OutputFilter) -> OutputList:
    """List the output files of a work item, a work type or a test.

    Set one of `work_id`, `work_type` and `test_id`. Work items are listed newest first, and `limit` counts work items.
    A page may be empty although `next` is set. To download a file, use `GET /artifacts/{digest}?bring=true`.
    """
    if sum(map(bool, (query.work_id, query.work_type, query.test_id))) != 1:
        raise Problem(Code.INVALID, "set exactly one of `work_id`, `work_type` and `test_id`")
    if query.work_type:
        return _list_outputs_of_type(state, query)
    if query.work_id:
        item = require_work_item(state, query.work_id)
        _check_config_matches_query(query, item.spec.config)
        return OutputList(_list_item_outputs(state, item), "")
    test = state.plans.get(query.test_id) or state.gauntlets.get(query.test_id)
    if test is None:
        raise Problem(Code.NOT_FOUND, f"no A/B test, tournament or gating test {query.test_id!r} is known")
    _check_config_matches_query(query, test.spec.config)
    items, after = paginate(state.work, query, lambda item: item.spec.gauntlet == query.test_id)
    outputs = [output for item in items for output in _list_item_outputs(state, item)]
    return OutputList(outputs, after, _count_games_of_test(state, query.test_id))


def _list_outputs_of_type(state: State, query: OutputFilter) -> OutputList:
    require_work_type(state, query.work_type)

    def has_selected_outputs(item: Work) -> bool:
        is_selected = item.spec.work_type == query.work_type and query.config in ("", item.spec.config)
        return is_selected and bool(_get_outputs(state, item))

    items, after = paginate(state.work, query, has_selected_outputs)
    return OutputList([output for item in items for output in _list_item_outputs(state, item)], after)


def _count_games_of_test(state: State, test_id: str) -> int:
    if (gauntlet := state.gauntlets.get(test_id)) is not None:
        return total_games(gauntlet.tally) + sum(gauntlet.baseline_games.values())
    return sum(total_games(standing.tally) for standing in state.index.meetings.get(test_id, {}).values())


def _check_config_matches_query(query: OutputFilter, config: str) -> None:
    if query.config not in ("", config):
        raise Problem(
            Code.INVALID,
            f"{query.work_id or query.test_id!r} belongs to {config or 'no config'}, not to {query.config}; "
            "correct the config or the ID",
        )


def _get_outputs(state: State, item: Work) -> tuple[Output, ...]:
    if item.is_ad_hoc:
        archive = find_results_of_item(state, item)
        return (archive,) if archive is not None else ()
    # The outputs of an unfinished job are its checkpoints.
    job = state.jobs.get(item.job) if item.status is WorkStatus.COMPLETED else None
    return job.outputs if job is not None else ()


def _list_item_outputs(state: State, item: Work) -> list[OutputFile]:
    files = []
    failed_job = "" if item.status is WorkStatus.COMPLETED else get_job_with_results(item)
    for output in _get_outputs(state, item):
        path = build_result_directory_name(item.work) if item.is_ad_hoc else output.path
        artifact = state.artifacts.get(output.digest)
        kind = artifact.kind if artifact else output.kind
        games = output.counts.get("games", 0)
        files.append(
            OutputFile(
                path,
                output.digest,
                kind,
                output.size_bytes,
                item.work,
                games,
                bool(artifact),
                failed_job,
                output.omitted,
            )
        )
    return files

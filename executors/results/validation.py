"""Validates a result.json against the job's template and work item, and converts it to an outcome. No I/O."""

from __future__ import annotations

from itertools import pairwise

from msgspec import structs

from executors.game_records.conversion import UNREADABLE_FILES_METRIC
from executors.jobs.job_dir import MAX_RESULT_BYTES
from executors.jobs.templates import parse_config_key
from executors.results import summary
from executors.results.outcome import Failure, Success
from executors.results.result_format import ResultFile, decode_result, is_inside_out_dir
from executors.text import decoder_errors
from statemachine.errors import UNDECODABLE
from statemachine.schema.work import Work
from statemachine.settings.branches import CONFIG
from statemachine.settings.templates import Template
from statemachine.tallies import wins_draws_losses_from_counts
from statemachine.types import MatchResult, Tally

#: Advice for an evaluation job that reports too few counts to compute a score.
MISSING_LOSSES_ADVICE = "also report `losses`, or `draws` and `games`, through `summary`, `outputs` or result.json"


def parse_and_validate_result_file(
    result: bytes | None, work: Work, template: Template, exit_code: int, absent: str, *, whole: bool
) -> Success | Failure:
    def build_no_output_failure(text: str) -> Failure:
        return Failure("no_output", text, exit_code)

    if result is None:
        return build_no_output_failure(absent)
    if len(result) > MAX_RESULT_BYTES:
        return build_no_output_failure(
            f"result.json is too large: {len(result)} bytes, but the limit is {MAX_RESULT_BYTES}"
        )
    try:
        result_file = decode_result(result)
    except UNDECODABLE as error:
        return build_no_output_failure(f"invalid result.json: {decoder_errors.explain(error)}")
    for output in result_file.outputs:
        if not is_inside_out_dir(output.path):
            return build_no_output_failure(f"result.json lists the output {output.path!r}, which is outside out/")
    kinds = {output.kind for output in result_file.outputs}
    missing = [kind for kind in template.require_outputs if kind not in kinds]
    if missing:
        return build_no_output_failure(
            f"the job produced no output of kind {', '.join(missing)}, which the template requires"
        )
    if summary.PENTANOMIAL in result_file.metrics and not result_file.tally:
        try:
            result_file = _add_game_counts_from_pentanomial(result_file, work)
        except ValueError as error:
            return build_no_output_failure(f"{error}; fix the program or the template's `summary` pattern")
    missing_counts = [name for name in template.require_counts if not result_file.counts.get(name)]
    # The built-in trainer takes no steps if it can read none of its files. Failing would stop self-play as well.
    has_omitted_all_files = missing_counts == ["steps"] and UNREADABLE_FILES_METRIC in result_file.metrics
    if missing_counts and not has_omitted_all_files:
        return build_no_output_failure(
            f"the job reported no {', '.join(missing_counts)}, but the template requires a nonzero count"
        )
    if result_file.counts.get("games") == 0:
        return build_no_output_failure("the job reported 0 games; a result must contain at least one game")
    # Skip this check if games are deduplicated: duplicates are left out of `games`, but their results still count.
    is_deduplicated = any(rule.distinct for rule in template.outputs)
    if not is_deduplicated and (contradiction := _describe_inconsistent_counts(result_file)):
        return build_no_output_failure(
            f"inconsistent counts: {contradiction}; fix the program or the template's `summary` pattern"
        )
    a, b = work.spec.params.get("participant_a", ""), work.spec.params.get("participant_b", "")
    if a and b and not result_file.tally:
        # A game that was not won may be a draw, and scoring draws as losses would decide tests against player a.
        count_names = result_file.counts.keys()
        if "wins" in count_names and "losses" not in count_names and not count_names >= {"games", "draws"}:
            return build_no_output_failure(
                f"the job reported wins ({result_file.counts['wins']}) but not how many games were lost; "
                f"{MISSING_LOSSES_ADVICE}"
            )
        result_file = _add_win_draw_loss_tally(result_file, _count_players(work), template.seats_a)
    has_match_games = any(t.games for t in result_file.tally)
    # A count of zero (such as 0 errors) is a valid result from a completed program, but not from a stopped program.
    has_counts = any(result_file.counts.values()) or (result_file.counts and whole and not result_file.stopped)
    if not (result_file.outputs or result_file.metrics or has_match_games or has_counts):
        return build_no_output_failure("result.json contains no outputs, counts or metrics")
    match = None
    if has_match_games:
        if not a or not b:
            return Failure("user", "a match result requires the work item parameters participant_a and participant_b")
        match = MatchResult(a, b, tuple(t for t in result_file.tally if t.games), result_file.histogram)
    metrics = {name: _format_metric(v) for name, v in result_file.metrics.items()}
    return Success(result_file.counts, metrics, result_file.outputs, match, result_file.stopped, exit_code)


def _count_players(work: Work) -> int:
    """Return the number of players in a config's name or, for a copy with another name, in that of its original."""
    name_parts = parse_config_key(work.spec.config) or parse_config_key(work.spec.params.get(CONFIG, ""))
    return int(name_parts.get("players", "2"))


def _describe_inconsistent_counts(value: ResultFile) -> str:
    """Describe the counts in a result that contradict each other, or return an empty string if they are consistent."""
    tallied_games = sum(tally.games for tally in value.tally)
    if tallied_games > value.counts.get("games", tallied_games):
        return f"{value.counts['games']} games and a tally of {tallied_games}"
    return summary.describe_game_count_mismatch(value.counts)


def _add_game_counts_from_pentanomial(value: ResultFile, work: Work) -> ResultFile:
    """Add the game counts that the printed pair counts imply and, for a match, its tally. Raises ValueError."""
    if _count_players(work) != 2:
        raise ValueError(f"{summary.PENTANOMIAL} counts require two players, but the config is {work.spec.config}")
    pairs, counts = summary.parse_pentanomial_counts(str(value.metrics[summary.PENTANOMIAL]), value.counts)
    if not (work.spec.params.get("participant_a") and work.spec.params.get("participant_b")):
        return structs.replace(value, counts=counts)
    tally = Tally(1, 1, counts["wins"], counts["losses"], counts["draws"])
    return structs.replace(value, counts=counts, tally=(tally,), histogram=pairs)


def _add_win_draw_loss_tally(value: ResultFile, players: int, seats_a: int | str | None) -> ResultFile:
    """Add a tally of player a against player b, built from the program's `wins`, `losses` and `draws` counts.

    The counts do not show which games shared an opening, so each game is treated as independent.

    If player a played from both sides, the counts also do not show which side each result came from. Half of the wins,
    losses and draws are then assigned to each side, since ratings and statistical tests depend only on the totals.
    """
    won, drawn, lost = wins_draws_losses_from_counts(value.counts)
    if not won + lost + drawn:
        return value
    if players == 2:
        return structs.replace(value, tally=(Tally(1, 1, won, lost, drawn),), histogram=(lost, drawn, won))
    if seats_a != "both":
        seats = min(int(seats_a or 1), players - 1)
        return structs.replace(value, tally=(Tally(seats, players - seats, won, lost, drawn),))
    # Deal the games out alternately, in the order won, lost, drawn, so that both sides get the same number of games.
    boundaries = [(games + 1) // 2 for games in (0, won, won + lost, won + lost + drawn)]
    first_side = [after - before for before, after in pairwise(boundaries)]
    second_side = [games - half for games, half in zip((won, lost, drawn), first_side, strict=True)]
    return structs.replace(value, tally=(Tally(1, players - 1, *first_side), Tally(players - 1, 1, *second_side)))


def _format_metric(value: str | int | float | bool | None) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if value is None:
        return ""
    return value[:4096] if isinstance(value, str) else repr(value)

"""The rules for a stopped match: which results are sound, and the error and the retry if a time limit leaves none.

A match is stopped by its time limit, a preemption, a drain or the shutdown of its node. Its games count only if they:

- were reported before the stop signal. The signal also terminates the engines, and a referee that outlives them reports
  crashes and losses. A result.json with `"stopped": true` is exempt, because its program handled the signal.

- form whole groups, in which each player had each seat. Wins, draws and losses alone do not show this, even if their
  sum is even: a program may play several games at once, or all games of one seat first.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from math import isqrt
from pathlib import Path

import regex
from msgspec.structs import replace

from executors.jobs import error_summary, logs, output_patterns
from executors.jobs.output_lines import read_output_since
from executors.jobs.templates import parse_config_key, used_parameter_names
from executors.process.shim_client import ExitRecord
from executors.results import result_format, summary
from executors.results.outcome import Failure, Success
from executors.results.summary import SummaryCountsAndMetrics
from executors.text import terminal
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork
from statemachine.origins import has_purpose
from statemachine.queries import Assignment
from statemachine.schema.work import Work
from statemachine.settings import game_configs
from statemachine.settings.templates import Template
from statemachine.tallies import total_games, wins_draws_losses_from_counts
from statemachine.types import MatchResult

#: A histogram with at most this many bins counts single games (lost, drawn, won) instead of groups.
SINGLE_GAME_BINS = 3
#: The number of games in a group, for three to eight players.
MULTIPLAYER_GROUP_GAMES = range(6, 17, 2)


def is_match(spec: AddWork) -> bool:
    """Return whether a work item plays a match. Seat calibration plays matches that have no participants."""
    has_participants = bool(spec.params.get("participant_a") and spec.params.get("participant_b"))
    return has_participants or (spec.work_type == "evaluation" and "groups" in spec.params)


def belongs_to_search(work: Work) -> bool:
    """Return whether a work item belongs to a parameter search, which can compare only complete results."""
    return has_purpose(work, Purpose.SEARCH)


def count_games_per_group(spec: AddWork) -> int:
    """Return the number of games in which each player of a match has each seat."""
    if players := parse_config_key(spec.config).get("players"):
        return game_configs.count_games_per_group(int(players))
    # The name of this config does not give the number of players, but the size of the work item does.
    groups, games = spec.params.get("groups", ""), spec.params.get("games", "")
    for group_games in MULTIPLAYER_GROUP_GAMES:
        if groups.isdecimal() and games == str(int(groups) * group_games):
            return group_games
    return 2


def is_result_file_unaffected_by_stop(result: bytes, ended: ExitRecord) -> bool:
    """Return whether a result.json was written before the stop signal, or by a program that handled the signal."""
    precedes_signal = ended.after_stop is not None and not ended.after_stop.wrote_result
    return precedes_signal or result_format.declares_stop(result)


def read_output_before_stop(folder: Path, stream: logs.Stream, ended: ExitRecord, keywords: Sequence[str] = ()) -> str:
    """Return the last complete lines that precede the stop signal, or "" if the time of the signal is unknown."""
    if ended.after_stop is None:
        return ""
    later_bytes = ended.after_stop.log_bytes.get(stream, 0)
    output, _ = read_output_since(folder, stream, None, keywords, logs.MAX_TAIL_BYTES, omitted_bytes=later_bytes)
    return output.decode("utf-8", "replace")


def read_last_lines_before_stop(folder: Path, ended: ExitRecord) -> str:
    """Return the output to quote in an error. Later output may blame a player whose engine the signal terminated."""
    stderr = read_output_before_stop(folder, "stderr", ended)[-logs.MAX_LAST_BYTES :]
    stdout = read_output_before_stop(folder, "stdout", ended)[-logs.MAX_LAST_BYTES :]
    return error_summary.combine_stderr_and_stdout(
        terminal.strip_escape_codes(stderr), terminal.strip_escape_codes(stdout)
    )


def iter_summaries_before_stop(
    folder: Path, template: Template, ended: ExitRecord, within_s: float
) -> Iterator[SummaryCountsAndMetrics]:
    """Yield the values of the summary lines that precede the stop signal, newest first, for at most `within_s`."""
    if not template.summary:
        return
    pattern = regex.compile(template.summary)
    deadline_s = time.monotonic() + within_s
    for stream in ("stdout", "stderr"):
        output = read_output_before_stop(folder, stream, ended, output_patterns.list_keywords(template.summary))
        for line in reversed(output_patterns.split_output_lines(pattern, output)):
            if match := output_patterns.search_line_with_timeout(pattern, line):
                groups = {name: text for name, text in match.groupdict().items() if text is not None}
                yield summary.parse_summary_counts_and_metrics(groups, template.require_counts)
            if time.monotonic() > deadline_s:
                return


def has_only_whole_groups(success: Success, spec: AddWork, template: Template) -> bool:
    """Return whether a result shows that its games form whole groups."""
    match = success.match
    games = total_games(match.tally) if match else sum(wins_draws_losses_from_counts(success.counts))
    if not games or games != success.counts.get("games", games):
        return False
    group_games = count_games_per_group(spec)
    if games == _count_requested_games(spec, template, group_games):
        return True  # The program was stopped after its last game.
    if match is not None and not _has_balanced_seats(match):
        return False
    if match is not None and len(match.histogram) > SINGLE_GAME_BINS:
        return sum(match.histogram) * (len(match.histogram) - 1) == 2 * games
    return games == success.counts.get("groups", 0) * group_games


def _count_requested_games(spec: AddWork, template: Template, group_games: int) -> int:
    """Return the number of games that the program was asked to play, or 0 if the number is unknown."""
    parameter_names = used_parameter_names(template)
    for name, games_per_unit in (("groups", group_games), ("games", 1)):
        value = spec.params.get(name, "")
        if name in parameter_names and value.isdecimal():
            return int(value) * games_per_unit
    return 0


def _has_balanced_seats(match: MatchResult) -> bool:
    """Return whether player a was outnumbered in as many games as player b."""
    games_by_seats: Counter[tuple[int, int]] = Counter()
    for tally in match.tally:
        games_by_seats[tally.seats_a, tally.seats_b] += tally.games
    return all(games == games_by_seats[seats_b, seats_a] for (seats_a, seats_b), games in games_by_seats.items())


def build_time_limit_failure(work: Work, timeout_ms: int, last_output: str, exit_code: int) -> Failure:
    """Build the failure of a match that has no result. The setting comes first, because listings shorten errors."""
    spec = work.spec
    if not spec.timeout_ms:
        setting = f"timeout_ms.{spec.work_type} in the setting `timing`"
    elif "groups" in spec.params:
        setting = f"gate.stage.timeout_ms in the setting `config/{spec.config}`"
    else:
        setting = "the work item's `timeout_seconds`"
    if belongs_to_search(work):
        problem = "the match did not finish"
        advice = "or play fewer games per candidate, because a search uses only complete results"
    else:
        problem = "no pair or group of games was reported"
        advice = "or make the program report its `pentanomial` or `groups` count after each pair or group"
        if spec.params.get("groups") == "1":
            advice = "or choose a shorter time control"
    error = f"{problem} within the time limit of {timeout_ms / 1000:g} s; raise {setting}, {advice}"
    return Failure("timeout", error_summary.summarize_process_failure(error, last_output), exit_code)


def shorten_retry_after_timeout(assignment: Assignment) -> Assignment:
    """Return the assignment with fewer groups if the previous job of its evaluation timed out.

    Such a job gives the cluster no measurement from which to size later jobs, and a retry of the same size would fail
    in the same way. The cluster queues the games that a shortened job leaves unplayed as new work items.

    Each failure reduces the number to its square root. The last attempt plays a single group, so an item fails
    permanently only if no size fits.
    """
    work, spec = assignment.work, assignment.work.spec
    if work.error_class != "timeout" or spec.work_type != "evaluation" or belongs_to_search(work):
        return assignment
    requested_groups = spec.params.get("groups", "")
    if not requested_groups.isdecimal() or not int(requested_groups):
        return assignment
    group_games = count_games_per_group(spec)
    requested_games = str(int(requested_groups) * group_games)
    if spec.params.get("games", requested_games) != requested_games:
        return assignment  # The stage sets its own number of games.
    groups = int(requested_groups)
    for _ in work.failed_on:
        groups = isqrt(groups)
    if len(work.failed_on) + 1 >= spec.max_attempts:
        groups = 1
    params = {**spec.params, "groups": str(groups), "games": str(groups * group_games)}
    return replace(assignment, work=replace(work, spec=replace(spec, params=params)))

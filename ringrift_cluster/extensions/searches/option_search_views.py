"""Describes a search for a player's options in responses: its base, its faults and how to verify its result."""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from msgspec.structs import asdict

from ringrift_cluster.operations.evaluation.conditions import describe_conditions, omit_reserved_params
from ringrift_cluster.protocol.searches import OptionTuning
from statemachine.commands.searches import StartOptionSearch
from statemachine.experiments.searches import get_result_candidate, map_parameter_names_to_values
from statemachine.models.registry import participant_model_digest
from statemachine.schema.conditions import Conditions
from statemachine.schema.matches import Faults
from statemachine.schema.searches import OptionSearch, Search
from statemachine.state import State
from statemachine.work.project_versions import version_for_new_job

#: The bounds of the suggested SPRT, in Elo.
VERIFICATION_BOUNDS = "0,5"


def build_option_tuning_view(state: State, search: Search) -> OptionTuning | None:
    """Describe a search for options, or return None for any other search."""
    spec = search.spec
    if not isinstance(spec, StartOptionSearch):
        return None
    match, totals = spec.evaluation, state.option_searches[spec.search]
    assert match is not None
    config = state.config(match.config)
    harness, players = (config.gate.harness, config.players) if config is not None else ("", 2)
    conditions = Conditions(totals.template, omit_reserved_params(match.params), match.needs, harness, players)
    return OptionTuning(
        config=match.config,
        base=_format_player(spec.base, spec.base_options, harness),
        conditions=describe_conditions(state, match.config, conditions),
        games=totals.games,
        faults=asdict(totals.faults),
        warnings=_list_warnings(search, spec, totals),
        verify_command=_build_verify_command(state, search, spec, conditions),
    )


def read_faults_of_match(state: State, work: str) -> dict[str, int]:
    """Return the nonzero counts of crashes and time losses that a work item has reported."""
    item = state.work.get(work)
    counts = item.counts if item is not None else {}
    return {name: counts[name] for name in Faults.__struct_fields__ if counts.get(name)}


def do_confirmations_repeat_games(state: State, search: Search) -> bool:
    """Return whether the book is too small for the new evaluations of the best options to be independent."""
    spec = search.spec
    if not isinstance(spec, StartOptionSearch):
        return False
    return _is_book_too_small_to_confirm(spec, state.option_searches[spec.search])


def _is_book_too_small_to_confirm(spec: StartOptionSearch, totals: OptionSearch) -> bool:
    # The match that selected the best candidate needs openings of its own, too.
    needed_openings = (spec.confirmations + 1) * spec.openings_per_match
    return totals.deterministic and spec.confirmations > 0 and 0 < totals.book_size < needed_openings


def _list_warnings(search: Search, spec: StartOptionSearch, totals: OptionSearch) -> list[str]:
    warnings = []
    if totals.faults.crashes_b or totals.faults.time_losses_b:
        warnings.append("the base crashed or lost on time, which raises the scores of the candidates")
    match_count = search.generation * len(search.candidates) + spec.confirmations
    needed_openings = match_count * spec.openings_per_match
    if 0 < totals.book_size < needed_openings:
        warnings.append(
            f"the search needs {needed_openings} openings so far, but the book has {totals.book_size}, so openings "
            "are repeated; use a larger book"
        )
    if _is_book_too_small_to_confirm(spec, totals):
        warnings.append("there is no estimate, because the new evaluations of the best options would repeat games")
    return warnings


def _format_player(player: str, options: Mapping[str, str], default_harness: str) -> str:
    """Return a player as `tests start` reads it. Digests are used, since `current` and `champion` can change."""
    digest = participant_model_digest(player)
    if digest:
        player = digest[:12] + player.removeprefix(digest).removesuffix(f"@{default_harness}")
    return player + "".join(f",{name}={value}" for name, value in options.items())


def _build_verify_command(state: State, search: Search, spec: StartOptionSearch, conditions: Conditions) -> str:
    """Return the command that tests the best options against the base under the conditions of the search."""
    assert spec.evaluation is not None
    key = spec.evaluation.config
    config = state.config(key)
    if search.best is None or config is None:
        return ""
    best_options = spec.base_options | map_parameter_names_to_values(search, get_result_candidate(search.best))
    tuned_player = _format_player(spec.base, best_options, conditions.harness)
    base_player = _format_player(spec.base, spec.base_options, conditions.harness)
    words = ["ringrift-node", "tests", "start", key, tuned_player, base_player, "--sprt", VERIFICATION_BOUNDS]
    stage = config.gate.stage
    for name, value in conditions.params.items():
        if stage.params.get(name) != value:
            words += ["-p", f"{name}={value}"]
    referee_version = state.pinned_templates[conditions.template].version
    if referee_version and referee_version != version_for_new_job(state, state.template(stage.template), key):
        words += ["--referee", referee_version[:12]]
    return shlex.join(words)

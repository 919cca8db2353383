"""Commands for parameter searches."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from statemachine.commands.base import MAX_COMMAND_BYTES, BaseCommand
from statemachine.commands.work import AddWork
from statemachine.feature_levels import OPTION_SEARCHES, PARAMETER_SEARCHES, SEARCH_CONFIRMATIONS, SEARCH_OPTIMA
from statemachine.types import Dimension, Id, Natural, Number, Params, Ref, Scope, SearchId, Short

#: The name of a search parameter. Unlike an ID, it may contain spaces, as the options of UCI engines do.
ParameterName = Annotated[str, Meta(max_length=64, pattern=r"^[A-Za-z0-9]( ?[A-Za-z0-9._:@/+-])*$(?!\n)")]
MAX_CONFIRMATIONS = 256
#: The name of a player's option. A comma or an equals sign would end the name in `PLAYER,NAME=VALUE`.
OptionName = Annotated[str, Meta(max_length=64, pattern=r"^[!-+\--<>-~]( *[!-+\--<>-~])*$(?!\n)")]
#: Maximum number of dimensions of a search for a player's options, and of any other search.
MAX_OPTION_DIMENSIONS, MAX_DIMENSIONS = 128, 64


class StartSearch(BaseCommand, frozen=True, tag="search.start"):
    """Start a search for the parameters that minimize or maximize an objective value."""

    required_level = PARAMETER_SEARCHES
    required_scope = Scope.SUBMIT

    search: SearchId
    space: Annotated[tuple[Dimension, ...], Meta(min_length=1, max_length=MAX_DIMENSIONS)]
    #: The work item that evaluates a candidate, without its parameters. If None, values are reported externally.
    evaluation: AddWork | None = None
    #: The name of the count or metric in the item's result that is the objective value.
    measure: Short = ""
    maximize: bool = False
    #: Number of candidates per generation. If 0, it is derived from the number of dimensions.
    population: Annotated[int, Meta(ge=0, le=1000)] = 0
    #: Number of extra candidates, so that a generation does not have to wait for its slowest evaluations.
    spare: Annotated[int, Meta(ge=0, le=1000)] = 0
    generations: Annotated[int, Meta(ge=1, le=10**6)] = 100
    #: The search stops after this many generations without improvement. Use 0 for no limit.
    patience: Annotated[int, Meta(ge=0, le=10**6)] = 0
    #: The search stops when the objective reaches this value. Leave empty for no target.
    target: Number | Literal[""] = ""
    #: The initial standard deviation, in thousandths of a parameter's range.
    sigma_milli: Annotated[int, Meta(ge=1, le=1000)] = 250
    seed: Annotated[int, Meta(ge=0, lt=2**31)] = 0


class StartSearch2(StartSearch, frozen=True, tag="search.start.2"):
    """Version 2 of StartSearch: parameter names may contain spaces, and the best candidate can be evaluated again."""

    required_level = SEARCH_CONFIRMATIONS
    required_scope = Scope.SUBMIT

    #: The parameter names, in the order of `space`. If set, they replace the names in `space`.
    names: Annotated[tuple[ParameterName, ...], Meta(max_length=MAX_DIMENSIONS)] = ()
    #: Number of new evaluations of the best candidate before the search completes.
    confirmations: Annotated[int, Meta(ge=0, le=MAX_CONFIRMATIONS)] = 0


class StartOptionSearch(StartSearch2, frozen=True, tag="search.start.options"):
    """Start a search whose dimensions are the options of a player, which plays against a fixed base.

    The search keeps the template and the code version that `evaluation` has when the search starts.
    """

    required_level = OPTION_SEARCHES
    required_scope = Scope.SUBMIT

    space: Annotated[tuple[Dimension, ...], Meta(min_length=1, max_length=MAX_OPTION_DIMENSIONS)]
    #: The names of the options, in the order of `space`.
    names: Annotated[tuple[OptionName, ...], Meta(max_length=MAX_OPTION_DIMENSIONS)] = ()
    #: The full name of the base player, without its options. Every candidate is this player with other options.
    base: Id = "current"
    #: The options of the base. A candidate has them too, unless a dimension has the same name.
    base_options: Params = {}
    #: Number of openings that one evaluation plays.
    openings_per_match: Annotated[int, Meta(ge=1, le=10**9)] = 1


class ConfirmSearch(BaseCommand, frozen=True, tag="search.confirm"):
    """Record the values of the new evaluations of a search's best candidate, without those that failed."""

    required_level = SEARCH_CONFIRMATIONS
    required_scope = Scope.ADMIN

    search: Ref
    values: Annotated[tuple[Number, ...], Meta(max_length=MAX_CONFIRMATIONS)]


class RecordSearchOptimum(BaseCommand, frozen=True, tag="search.optimum"):
    """Record the optimizer's estimate of the optimum, which replaces the best candidate as the search's result."""

    required_level = SEARCH_OPTIMA
    required_scope = Scope.ADMIN

    search: Ref
    #: The parameter values, in the order of the search's `space`.
    optimum: Annotated[tuple[Short, ...], Meta(min_length=1, max_length=MAX_OPTION_DIMENSIONS)]


class BeginGeneration(BaseCommand, frozen=True, tag="search.generation"):
    """Record the next generation of candidates and the optimizer state needed to generate later ones."""

    required_level = PARAMETER_SEARCHES
    required_scope = Scope.ADMIN

    search: Ref
    generation: Annotated[int, Meta(ge=1, le=10**6)]
    #: Each candidate's parameter values, in the order of the search's `space`.
    candidates: Annotated[tuple[tuple[Short, ...], ...], Meta(min_length=1, max_length=2000)]
    optimizer: Annotated[str, Meta(max_length=MAX_COMMAND_BYTES)]


class TellCandidate(BaseCommand, frozen=True, tag="search.tell"):
    """Report a candidate's objective value, or the reason that its evaluation failed."""

    required_level = PARAMETER_SEARCHES
    required_scope = Scope.SUBMIT

    search: Ref
    generation: Natural
    candidate: Natural
    value: Number | Literal[""] = ""
    failure: Short = ""
    #: The work item or worker that produced the value.
    source: Short = ""


class EndSearch(BaseCommand, frozen=True, tag="search.end"):
    """Mark a search as completed, cancelled or failed. Its unfinished evaluations are cancelled."""

    required_level = PARAMETER_SEARCHES
    required_scope = Scope.SUBMIT

    search: Ref
    status: Short
    reason: Short

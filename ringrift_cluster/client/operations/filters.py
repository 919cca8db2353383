"""A decorator for operations that take a filter, either as an object or as keyword arguments."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import cached_property, wraps
from inspect import Parameter, signature
from types import MethodType
from typing import Any, Protocol, get_type_hints, overload

from msgspec import Struct, structs

from ringrift_cluster.client.operations.operation import (
    AsyncClientMarker,
    BlockingClientMarker,
    wrap_with_public_signature,
)
from ringrift_cluster.client.session import Flow


class MethodWithFilterArguments[**Fields, F_contra: Struct, T_co](Protocol):
    """The type of a client method that takes a filter. `Fields` are the parameters of the filter's constructor."""

    @overload
    def __call__(self, query: F_contra) -> T_co: ...
    @overload
    def __call__(self, config: str, /, *args: Fields.args, **fields: Fields.kwargs) -> T_co: ...
    @overload
    def __call__(self, *args: Fields.args, **fields: Fields.kwargs) -> T_co: ...


class FilteredOperationDescriptor[**Fields, F: Struct, T]:
    """An `operation` whose only parameter is a filter with a default.

    Keyword arguments set the filter's fields. A string in place of the filter sets its `config` field.
    """

    def __init__(self, flow: Callable[[Any, F], Flow[T]]) -> None:
        self._declared = flow

    @cached_property
    def _flow(self) -> Callable[..., Any]:
        flow = wrap_with_public_signature(self._declared)
        declared = signature(flow)
        default = declared.parameters["query"].default

        @wraps(flow)
        def start_flow_with_filter(client: Any, /, query: Any = default, **fields: Any) -> Any:
            if isinstance(query, str) and "config" in default.__struct_fields__:
                if "config" in fields:
                    raise TypeError(f"{flow.__name__}() received two configs, {query!r} and {fields['config']!r}")
                query = structs.replace(default, config=query)
            if not isinstance(query, Struct):
                expected = f"a {type(default).__name__} or keyword arguments"
                raise TypeError(f"{flow.__name__}() received {query!r}, but takes {expected}")
            return flow(client, structs.replace(query, **fields))

        keywords = (
            Parameter(name, Parameter.KEYWORD_ONLY, default=getattr(default, name), annotation=hint)
            for name, hint in get_type_hints(type(default)).items()
        )
        start_flow_with_filter.__signature__ = declared.replace(  # type: ignore[attr-defined]
            parameters=[*declared.parameters.values(), *keywords]
        )
        return start_flow_with_filter

    @overload
    def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
    @overload
    def __get__(self, client: BlockingClientMarker, owner: type) -> MethodWithFilterArguments[Fields, F, T]: ...
    @overload
    def __get__(
        self, client: AsyncClientMarker, owner: type
    ) -> MethodWithFilterArguments[Fields, F, Coroutine[Any, Any, T]]: ...
    def __get__(self, client: Any, owner: Any) -> Any:
        method = owner.method(self._flow)
        return method if client is None else MethodType(method, client)


def filter_operation[**Fields, F: Struct, T](
    filter_type: Callable[Fields, F],
) -> Callable[[Callable[[Any, F], Flow[T]]], FilteredOperationDescriptor[Fields, F, T]]:
    """Return the decorator for an operation that takes `filter_type`, from which type checkers infer the keywords."""
    return FilteredOperationDescriptor

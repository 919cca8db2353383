"""Generates the reference of the Python client."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any

from msgspec import Struct

from ringrift_cluster import client
from ringrift_cluster.client.operations.all_groups import Operations
from ringrift_cluster.protocol.writes import Write
from tests.docs.client_methods import list_request_types
from tests.docs.reference.markdown import code, docstring, format_anchor, format_linked_names, paragraph, table
from tests.docs.reference.sample_node import read_openapi_document
from tests.support.endpoints import ENDPOINTS


def _signature(name: str, function: Callable[..., Any]) -> str:
    """Format a method's signature as its caller sees it: without `self` and without module names."""
    signature = inspect.signature(function)
    result = re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", str(signature.return_annotation))
    public_parameters = list(signature.parameters.values())[1:]
    if "query" in signature.parameters:
        # The section of the query type lists the keyword arguments.
        public_parameters = [signature.parameters["query"], inspect.Parameter("fields", inspect.Parameter.VAR_KEYWORD)]
    parameters = signature.replace(parameters=public_parameters, return_annotation=signature.empty)
    text = re.sub(r": '([^']*)'|: \"([^\"]*)\"", r": \1\2", str(parameters))
    text = re.sub(r"<(\w+\.\w+): [^>]*>", r"\1", re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", text))
    # The text of a default object would change with every field that its type gains.
    text = re.sub(r"= (\w+)\((?:[^()]|\([^()]*\))*\)", r"= \1()", text)
    return f"```python\n{name}{text}{'' if result == 'None' else f' -> {result}'}\n```"


def _summarize_type(kind: type) -> str:
    """Link to the endpoint of a request type. For another type, return the first sentence of its docstring."""
    if issubclass(kind, Write):
        return f"Body of {_link_endpoint(f'POST {kind.route.path}')}."
    text = " ".join(docstring(kind.__doc__, kind.__name__).partition("\n\n")[0].split())
    return re.split(r"(?<=\.) ", text, maxsplit=1)[0]


def _link_endpoint(endpoint: str) -> str:
    return f"[{code(endpoint)}](rest-api.md{format_anchor(endpoint)})"


def _link_query_fields(kind: type[Struct]) -> str:
    if kind is client.View:
        return "[Common parameters](rest-api.md#common-query-parameters)"
    return _link_endpoint(next(str(endpoint) for endpoint in ENDPOINTS if endpoint.query is kind))


def _describe_method(name: str, flow: Callable[..., Any], endpoint: str | None) -> str:
    """Describe a method. A generated method has the docstring of its `endpoint`, so its details are only linked."""
    description = docstring(flow.__doc__, f"the client method {name}")
    summary, _, details = description.partition("\n\n")
    if endpoint and details:
        return f"{summary} See {_link_endpoint(endpoint)}."
    if query := inspect.signature(flow).parameters.get("query"):
        query_type = type(query.default).__name__
        return f"{description} Fields: [{query_type}]({format_anchor(query_type)})."
    return description


def page() -> Iterator[str]:
    yield "# Python client reference"
    yield paragraph(
        "`ringrift_cluster.client` provides the blocking `Client` and the `AsyncClient`, which has the same methods as "
        "coroutines. For an introduction, see [Use the Python client](../training/python-client.md)."
    )
    yield paragraph(
        "The methods take and return the [types of the REST API](rest-api.md#types). The page `/docs` of any node "
        "describes their fields."
    )
    yield "## Client"
    yield docstring(client.Client.__doc__, "Client")
    yield _signature("Client", client.Client.__init__)
    endpoints = {kind.route.client_method: f"POST {kind.route.path}" for kind in list_request_types()}
    for resource in Operations.__mro__:
        flows = {name: method._flow for name, method in vars(resource).items() if hasattr(method, "_flow")}
        if flows:
            yield f"## Methods: {resource.__module__.rpartition('.')[2].replace('_', ' ')}"
        for name, flow in flows.items():
            yield f"### {name}"
            yield _signature(name, flow)
            yield _describe_method(name, flow, endpoints.get(name))
    exports = {name: getattr(client, name) for name in sorted(client.__all__)}
    classes = {name: value for name, value in exports.items() if isinstance(value, type)}
    yield "## Exceptions"
    errors = ((code(name), kind.__doc__ or "") for name, kind in classes.items() if issubclass(kind, Exception))
    yield table(("Exception", "Description"), errors)
    structs = {name: kind for name, kind in classes.items() if issubclass(kind, Struct)}
    yield "## Argument types"
    yield "Import these types from `ringrift_cluster.client`. The REST API calls `Problem` a `ProblemDocument`."
    schemas = read_openapi_document()["components"]["schemas"]
    body_types = {name: kind for name, kind in structs.items() if kind.__name__ in schemas}
    yield table(("Type", "Description"), ((code(name), _summarize_type(kind)) for name, kind in body_types.items()))
    yield "## Query types"
    yield paragraph(
        "These types hold the query parameters of a read. The linked endpoint gives the meaning and the default of "
        "each field. A method with a `query` parameter also accepts the fields as keyword arguments. The client "
        "fetches further pages until it has `limit` results, so `limit` may exceed the size of a page."
    )
    for name, kind in structs.items():
        if name not in body_types:
            yield f"### {name}"
            yield format_linked_names(_link_query_fields(kind), map(code, kind.__struct_fields__))

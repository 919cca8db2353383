"""Generates the reference of the Python client."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from msgspec import Struct

from ringrift_cluster import client
from ringrift_cluster.client.operations.all_groups import Operations
from tests.docs.reference.markdown import code, docstring, paragraph, table
from tests.docs.reference.sample_node import read_openapi_document
from tests.docs.reference.schemas import field_description, type_name


def _signature(name: str, function: Callable[..., Any]) -> str:
    """Format a method's signature as its caller sees it: without `self` and without module names."""
    signature = inspect.signature(function)
    result = re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", str(signature.return_annotation))
    parameters = signature.replace(
        parameters=list(signature.parameters.values())[1:], return_annotation=signature.empty
    )
    text = re.sub(r": '([^']*)'|: \"([^\"]*)\"", r": \1\2", str(parameters))
    text = re.sub(r"<(\w+\.\w+): [^>]*>", r"\1", re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", text))
    # The text of a default object would change with every field that its type gains.
    text = re.sub(r"= (\w+)\((?:[^()]|\([^()]*\))*\)", r"= \1()", text)
    return f"```python\n{name}{text}{'' if result == 'None' else f' -> {result}'}\n```"


def _summarize_type(kind: type) -> str:
    """Return the first sentence of a type's docstring."""
    text = " ".join(docstring(kind.__doc__, kind.__name__).partition("\n\n")[0].split())
    return re.split(r"(?<=\.) ", text, maxsplit=1)[0]


def _query_type_blocks(name: str, kind: type[Struct], methods: dict[str, str]) -> Iterator[str]:
    """Yield the section of a query type. `methods` has the signature of each client method, by name."""
    users = [code(method) for method, signature in methods.items() if re.search(rf": {name}\b", signature)]
    _, components = msgspec.json.schema_components([kind])
    yield f"### {name}"
    if users:
        yield paragraph(f"The query parameters of the {'methods' if len(users) > 1 else 'method'} {', '.join(users)}.")
    rows = []
    for field, schema in components[kind.__name__]["properties"].items():
        rows.append((code(field), type_name(schema), field_description(schema)))
    yield table(("Field", "Type", "Description"), rows)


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
    methods: dict[str, str] = {}
    for resource in Operations.__mro__:
        flows = {name: method._flow for name, method in vars(resource).items() if hasattr(method, "_flow")}
        if flows:
            yield f"## Methods: {resource.__module__.rpartition('.')[2].replace('_', ' ')}"
        for name, flow in flows.items():
            yield f"### {name}"
            methods[name] = _signature(name, flow)
            yield methods[name]
            yield docstring(flow.__doc__, f"the client method {name}")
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
        "These types hold the query parameters of a read. A method with a `query` parameter also accepts the fields as "
        "keyword arguments."
    )
    for name, kind in structs.items():
        if name not in body_types:
            yield from _query_type_blocks(name, kind, methods)

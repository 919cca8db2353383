"""Generates the reference of the Python client."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any

from msgspec import Struct

from ringrift_cluster import client
from ringrift_cluster.client.operations import Operations
from tests.docs.reference.markdown import code, docstring, paragraph, table


def _signature(name: str, function: Callable[..., Any]) -> str:
    """Format a method's signature as its caller sees it: without `self` and without module names."""
    signature = inspect.signature(function)
    result = str(signature.return_annotation)
    parameters = signature.replace(
        parameters=list(signature.parameters.values())[1:], return_annotation=signature.empty
    )
    text = re.sub(r": '([^']*)'|: \"([^\"]*)\"", r": \1\2", str(parameters))
    text = re.sub(r"<(\w+\.\w+): [^>]*>", r"\1", re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", text))
    # The text of a default object would change with every field that its type gains.
    text = re.sub(r"= (\w+)\((?:[^()]|\([^()]*\))*\)", r"= \1()", text)
    return f"```python\n{name}{text}{'' if result == 'None' else f' -> {result}'}\n```"


def page() -> Iterator[str]:
    yield "# Python client reference"
    yield paragraph(
        "`ringrift_cluster.client` provides the blocking `Client` and the `AsyncClient`, which has the same methods as "
        "coroutines. For an introduction, see [Use the Python client](../training/python-client.md)."
    )
    yield "## Client"
    yield docstring(client.Client.__doc__, "Client")
    yield _signature("Client", client.Client.__init__)
    for resource in Operations.__mro__:
        flows = {name: method._flow for name, method in vars(resource).items() if hasattr(method, "_flow")}
        if flows:
            yield f"## Methods: {resource.__module__.rpartition('.')[2].replace('_', ' ')}"
        for name, flow in flows.items():
            yield f"### {name}"
            yield _signature(name, flow)
            yield docstring(flow.__doc__, f"the client method {name}")
    exports = {name: getattr(client, name) for name in sorted(client.__all__)}
    classes = {name: value for name, value in exports.items() if isinstance(value, type)}
    yield "## Exceptions"
    errors = ((code(name), kind.__doc__ or "") for name, kind in classes.items() if issubclass(kind, Exception))
    yield table(("Exception", "Description"), errors)
    yield "## Argument types"
    yield "The [REST API reference](rest-api.md) describes the query parameters and bodies that these types represent."
    structs = ((name, kind.__struct_fields__) for name, kind in classes.items() if issubclass(kind, Struct))
    yield table(("Type", "Fields"), ((code(name), ", ".join(map(code, fields)) or "none") for name, fields in structs))

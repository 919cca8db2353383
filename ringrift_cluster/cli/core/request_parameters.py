"""Derives the arguments and options of a command from the request of a write operation."""

from __future__ import annotations

from collections.abc import Callable
from inspect import Parameter, signature
from typing import Annotated, Any, get_args

from msgspec import Meta
from msgspec.structs import FieldInfo

from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.protocol.writes import Resource, list_parameters
from statemachine.quantities import Quantity


def expand_request_parameter(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that takes the fields of the parameter `request` in its place.

    A required field is an argument, and any other field is an option. The help is the field's `Meta(description=...)`.
    """
    parameters = dict(signature(function, eval_str=True).parameters)
    request_type = parameters.pop("request").annotation
    fields = list_parameters(request_type)

    def call_with_request(**arguments: Any) -> Any:
        request = request_type(**{field.name: arguments.pop(name) for name, field in fields.items()})
        return function(request=request, **arguments)

    derived_parameters = [_build_parameter(name, field) for name, field in fields.items()]
    own_parameters = [parameter.replace(kind=Parameter.KEYWORD_ONLY) for parameter in parameters.values()]
    call_with_request.__signature__ = signature(function).replace(  # type: ignore[attr-defined]
        parameters=derived_parameters + own_parameters
    )
    return call_with_request


def _build_parameter(name: str, field: FieldInfo) -> Parameter:
    kind, *annotations = get_args(field.type)
    details: dict[str, Any] = {}
    for annotation in annotations:
        match annotation:
            case Meta():
                values = {"help": annotation.description, "min": annotation.ge}
                details |= {key: value for key, value in values.items() if value is not None}
            case Quantity():
                details["quantity"] = annotation
            case Resource(kind=resource, accepts_prefix=accepts_prefix):
                details |= {"names": resource, "ids": resource if accepts_prefix else ""}
    if details.get("ids"):
        details["help"] = details["help"].removesuffix(".") + ", or a unique prefix."
    declaration = Argument(**details) if field.required else Option(**details)
    default = Parameter.empty if field.required else field.default
    return Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, declaration])

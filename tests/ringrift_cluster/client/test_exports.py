"""A program can import the type of every argument of the client from `ringrift_cluster.client`."""

from collections.abc import Iterator
from enum import Enum
from typing import Any, get_args, get_type_hints

from msgspec import Struct

from ringrift_cluster import client
from ringrift_cluster.client.operations.all_groups import Operations


def iter_nested_types(hint: Any) -> Iterator[type]:
    """Yield the Structs and enums in a type hint, and those in their fields."""
    if isinstance(hint, type) and issubclass(hint, Struct | Enum):
        yield hint
        for field_hint in get_type_hints(hint).values():
            yield from iter_nested_types(field_hint)
    for argument in get_args(hint):
        yield from iter_nested_types(argument)


def test_the_client_exports_the_types_of_all_arguments():
    methods = [method for owner in Operations.__mro__ for method in vars(owner).values() if hasattr(method, "_flow")]
    hints = [hint for method in methods for name, hint in get_type_hints(method._flow).items() if name != "return"]
    type_names = {nested_type.__name__ for hint in hints for nested_type in iter_nested_types(hint)}
    assert {"NewWork", "Needs", "JobProgress", "Tally"} <= type_names
    assert type_names <= set(client.__all__)

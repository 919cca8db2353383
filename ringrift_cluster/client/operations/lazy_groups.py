"""The base class of both clients, which imports the groups of operations on first use.

Importing all groups and their types would take a quarter of the time of a command such as `status`.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from ringrift_cluster.client.operations.operation import OperationGroup

#: The modules that are imported in turn until an operation is found. The last one imports all others.
_SEARCH_ORDER = ("cluster", "work", "command_runs", "nodes", "all_groups")


def _load_operations(name: str = "") -> bool:
    """Add operations to the clients until they have `name`, and return whether they have. By default, add all."""
    for module in _SEARCH_ORDER:
        for group in vars(import_module(f"{__package__}.{module}")).values():
            if isinstance(group, type) and issubclass(group, OperationGroup):
                for member_name, member in vars(group).items():
                    if not member_name.startswith("__") and member_name not in vars(OperationGroup):
                        setattr(_LoadedOperations, member_name, member)
        if name in vars(_LoadedOperations):
            return True
    return False


def _find_operation(owner: object, name: str) -> Any:
    if name.startswith("__") or not _load_operations(name):
        class_name = (owner if isinstance(owner, type) else type(owner)).__name__
        raise AttributeError(f"{class_name!r} has no attribute {name!r}", name=name, obj=owner)
    return getattr(owner, name)


class _LoadingType(type):
    __getattr__ = _find_operation

    def __dir__(cls) -> list[str]:
        _load_operations()
        return [*super().__dir__()]


class _LoadedOperations(OperationGroup, metaclass=_LoadingType):
    __getattr__ = _find_operation

    def __dir__(self) -> list[str]:
        _load_operations()
        return [*super().__dir__()]

    def __init_subclass__(cls) -> None:
        if _LoadedOperations not in cls.__bases__:
            _load_operations()  # A program's own client can call `super()`, which ignores `__getattr__`.


if TYPE_CHECKING:
    from ringrift_cluster.client.operations.all_groups import Operations as LazyOperations
else:
    LazyOperations = _LoadedOperations

__all__ = ["LazyOperations"]

"""Detects patches that a change to the product has made ineffective."""

from __future__ import annotations

import ast
import inspect
import pkgutil
import sys
from collections.abc import Iterator
from types import ModuleType

PRODUCT_PACKAGES = ("statemachine", "ringrift_cluster", "executors")


def check_patch(target: str, replacement: object) -> None:
    """Raise an exception unless the product reads `target`, and `replacement` can take its place."""
    owner_name, _, name = target.rpartition(".")
    owner = pkgutil.resolve_name(owner_name)
    original = getattr(owner, name)
    if replacement == original:
        raise ValueError(f"{target} already has the value {replacement!r}; update the revert")
    if not _is_attribute_read(owner, name):
        raise LookupError(f"no code reads {target}; patch the name in the module that uses it")
    if callable(original):
        parameters = inspect.signature(original).parameters.values()
        keywords = {parameter.name: None for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY}
        positionals = [None for parameter in parameters if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD]
        assert callable(replacement), f"{target} is a function, but its replacement is {replacement!r}"
        inspect.signature(replacement).bind(*positionals, **keywords)


def _is_attribute_read(owner: ModuleType | type, name: str) -> bool:
    """A module that imports the name with `from` does not count, because a patch leaves its copy unchanged."""
    if isinstance(owner, type):
        return _reads_expression(sys.modules[owner.__module__], f"self.{name}")
    if _reads_expression(owner, name):
        return True
    return any(_reads_expression(module, f"{alias}.{name}") for module, alias in _iter_importers(owner))


def _iter_importers(imported_module: ModuleType) -> Iterator[tuple[ModuleType, str]]:
    """Yield each loaded product module that imports a module, with the name under which it does so."""
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] in PRODUCT_PACKAGES:
            yield from ((module, alias) for alias, value in vars(module).items() if value is imported_module)


def _reads_expression(module: ModuleType, expression: str) -> bool:
    """Only the bodies of functions count, because the rest of a module has run before a patch applies."""
    tree = ast.parse(inspect.getsource(module))
    functions = (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    nodes = (node for function in functions for statement in function.body for node in ast.walk(statement))
    return any(isinstance(node, ast.Name | ast.Attribute) and ast.unparse(node) == expression for node in nodes)

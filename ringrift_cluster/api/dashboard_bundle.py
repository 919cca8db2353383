"""Joins the dashboard's modules into one script, because a browser fetches only six files in each round trip.

The dashboard has no build step. Its modules use only named imports and exports, one statement per line, and no cycles.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from graphlib import TopologicalSorter

_IMPORT = re.compile(r'^import \{(.+)\} from "\./(.+)";$', re.MULTILINE)
_EXPORT = re.compile(r"^export ((?:const|class|function|async function) (\w+))", re.MULTILINE)


def bundle_modules(sources: Mapping[str, str]) -> str:
    """Return a script that runs each module in its own scope, after the modules that it imports."""
    imports = {name: [module for _, module in _IMPORT.findall(sources[name])] for name in sorted(sources)}
    parts = ["const $modules = {};\n"]
    for name in TopologicalSorter(imports).static_order():
        exports = ", ".join(exported for _, exported in _EXPORT.findall(sources[name]))
        body = _EXPORT.sub(r"\1", _IMPORT.sub(_convert_import, sources[name]))
        parts.append(f'$modules["{name}"] = (() => {{\n{body}\nreturn {{ {exports} }};\n}})();\n')
    return "".join(parts)


def _convert_import(statement: re.Match[str]) -> str:
    return f'const {{{statement[1].replace(" as ", ": ")}}} = $modules["{statement[2]}"];'

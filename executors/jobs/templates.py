"""Fills in a template for a work item: argv and environment of the program. Pure.

`{name}` is, in this order: a parameter of the item, the path of an input of that name, a built-in, a default.
`{inputs:PREFIX}` is a file that lists the inputs whose name starts with PREFIX; an argument with `{each:PREFIX}` is
given once for each of them, and not at all when there is none. `{NAME:.EXT}` is the path of an input under a name with
that ending, for programs that look at it. `{{` and `}}` are braces.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path, PurePosixPath

import regex

from executors.engines import modes as engine_modes
from executors.jobs.environment import job_environment
from executors.process.shim_client import ShimOrder
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.settings.branches import CONFIG
from statemachine.settings.templates import OutputRule, Template

BUILT_IN = (
    *("job", "work", "config", "board", "players", "fence", "seed", "gpus", "job_dir", "out"),
    *("tree", "home", "tmp", "checkpoint", "python", "adapters"),
)
#: the input with weights of a heuristic, which known programs are given without being asked for it in `argv`
WEIGHTS = "weights"
#: programs that have scripts of a known project do what the loop needs; they run with that project's Python
ADAPTERS = Path(__file__).parents[1] / "adapters"

#: the most named groups of a pattern; with the units of all rules they fit into the counts of a job
MAX_GROUPS = 32

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/+-]*")
#: a point and a name follow in those of branches
_CONFIG = re.compile(r"([^.]+)_([0-9]+)p(?:\..+)?|(.+)_([0-9]+)p")
_BRACES = re.compile(r"\{\{|\}\}|\{([^{}]*)\}|[{}]")
_EACH = re.compile(r"\{each:([^{}:]*)((?::\.[A-Za-z0-9.]+)?)\}")
_ENDING = re.compile(r"(.+):(\.[A-Za-z0-9.]+)")


class TemplateError(Exception):
    """The template does not fit the item; the text names the place and what is known there."""


@dataclass(frozen=True, slots=True)
class Paths:
    """Where the files of a job are. `inputs` maps input names to files, `lists` prefixes to list files."""

    job_dir: Path
    python: str
    inputs: Mapping[str, Path] = field(default_factory=dict)
    lists: Mapping[str, Path] = field(default_factory=dict)


def seed_of(work: str) -> int:
    """A seed in 0..2**31-1 from the id of an item, the same for all its jobs."""
    return int.from_bytes(hashlib.sha256(work.encode()).digest()[:4], "big") & 0x7FFFFFFF


def board_of(config: str) -> dict[str, str]:
    """`board` and `players` of a config key such as hex8_2p; empty for any other text."""
    found = _CONFIG.fullmatch(config)
    return {"board": found[1] or found[3], "players": found[2] or found[4]} if found else {}


def list_prefixes(template: Template) -> tuple[str, ...]:
    """Prefixes of `{inputs:PREFIX}` anywhere in the template; their list files must exist before `render`."""
    found = {
        name.removeprefix("inputs:")
        for _, text in _texts(template)
        for name in _BRACES.findall(text)
        if name.startswith("inputs:")
    }
    return tuple(sorted(found))


def parameters(template: Template) -> set[str]:
    """The names under which a template reads parameters of an item."""
    named = {_plain(name) for name in _asked(template)} - {*BUILT_IN} | {*template.defaults}
    return named | {"engine"} if engine_modes.program_of(template.argv) else named


def missing(template: Template, work: AddWork, inputs: Collection[str]) -> list[str]:
    """The names that the template asks for and that an item with these inputs does not fill."""
    absent = {
        *(() if template.tree or template.project else ("tree",)),
        *(() if template.private else ("home", "tmp")),
        *(() if board_of(work.config) else ("board", "players")),
    }
    given = {*BUILT_IN} - absent | {*work.params, *inputs, *template.defaults}
    if all(_plain(name) in given for name in _asked(template)):
        return []
    texts = [one for _, text in _texts(template) for one in _for_each(text, inputs, work.params)]
    asked = dict.fromkeys(_plain(name) for name in _names(tuple(texts)))
    return [name for name in asked if name not in given]


def _asked(template: Template) -> tuple[str, ...]:
    return _names((*template.argv, *template.result, *template.env.values(), template.cwd))


@lru_cache(1024)
def _names(texts: tuple[str, ...]) -> tuple[str, ...]:
    """What stands in braces, without lists of inputs, which are always there."""
    found = dict.fromkeys(name for text in texts for name in _BRACES.findall(text))
    return tuple(name for name in found if name and not name.startswith("inputs:"))


@lru_cache(1024)
def _plain(name: str) -> str:
    """`model` of `model:.npz` and of `each:model`."""
    ending = _ENDING.fullmatch(name)
    return (ending[1] if ending else name).removeprefix("each:")


def input_files(template: Template, files: Mapping[str, Path]) -> dict[str, Path]:
    """What lies in `inputs/`: each input under its name, and under those with an ending that the template asks for."""
    texts = [one for _, text in _texts(template) for one in _for_each(text, files)]
    asked = {name for text in texts for name in _BRACES.findall(text)}
    endings = (found for name in sorted(asked) if (found := _ENDING.fullmatch(name)))
    return {**files, **{found[1] + found[2]: files[found[1]] for found in endings if found[1] in files}}


def list_file(prefix: str) -> str:
    """The name of a list file; prefixes may contain slashes, file names may not."""
    return f"inputs-{prefix.replace('/', '%2F')}.txt"


def validate(template: Template) -> list[str]:
    """What is wrong with a template for any item; empty when nothing is.

    Fills it in as for an item with all parameters and inputs, and compiles its patterns.
    """
    problems = []
    for place, text in _texts(template):
        try:
            _fill(place, text, lambda name: "" if name.startswith("inputs:") or _NAME.fullmatch(name) else None, ())
        except TemplateError as error:
            problems.append(str(error))
        if "\0" in text:
            problems.append(f"{place} contains a zero byte")
        if _EACH.search(text) and not place.startswith("argv["):
            problems.append(f"{place} has {{each:...}}, which repeats an argument and stands in argv only")
    problems += [f"env has the name {k!r}, which no variable can have" for k in template.env if not k or "=" in k]
    if not template.argv[0].strip():
        problems.append("argv[0] is empty; it names the program")
    if template.tree and not PurePosixPath(template.tree).is_absolute():
        problems.append(f"tree {template.tree!r} is no absolute path of a directory on the nodes")
    codes = [code for code in template.exit_codes if not 0 < code < 256]
    problems += [f"exit_codes names {code}; a program that fails exits with 1 to 255" for code in codes]
    for place, text, groups in (
        ("progress", template.progress, True),
        ("summary", template.summary, True),
        ("transient", template.transient, False),
    ):
        problems += _pattern(place, text, groups)
    for rule in template.outputs:
        problems += _rule(rule, template)
    return problems


def _pattern(place: str, text: str, groups: bool) -> list[str]:
    if not text:
        return []
    try:
        compiled = regex.compile(text)
    except regex.error as error:
        return [f"{place} {text!r} is no regular expression: {error}"]
    if groups and not compiled.groupindex:
        return [f"{place} {text!r} has no named group; write what it counts as (?P<games>[0-9]+)"]
    if len(compiled.groupindex) > MAX_GROUPS:
        return [f"{place} has {len(compiled.groupindex)} named groups, {MAX_GROUPS} are taken"]
    return []


def _rule(rule: OutputRule, template: Template) -> list[str]:
    place = f"the output {rule.glob!r}"
    parts = PurePosixPath(rule.glob).parts
    if rule.glob.startswith("/") or ".." in parts or "**" in parts or "\0" in rule.glob:
        return [f"{place} must stay below out/: no leading slash, no '..', no '**'"]
    found = []
    if parts[:1] == ("tree",) and not (template.tree or template.project):
        found.append(f"{place} begins with tree/, and the template has no tree")
    if parts[:1] == ("home",) and not template.private:
        found.append(f"{place} begins with home/, and the template is not private")
    for way in filter(None, (rule.count, *rule.counts.values())):
        how, _, what = way.partition(":")
        if how not in ("lines", "rows", "npz", "json") or bool(what) != (how != "lines"):
            found.append(f"{place} counts {way!r}; known are lines, rows:TABLE, npz:ARRAY and json:KEY")
    if rule.distinct and (not rule.count or rule.distinct.count(":") not in (0, 2)):
        found.append(f"{place} has distinct {rule.distinct!r}; it is a JSON key or TABLE:GAME:MOVE, of what is counted")
    if bool(rule.count) != bool(rule.unit):
        found.append(f"{place} needs both count and unit, or neither")
    return found


def render(template: Template, work: AddWork, job: Job, paths: Paths, inherited: Mapping[str, str]) -> ShimOrder:
    """Fill in the template for one job; the limits of the order are left to the caller.

    `inherited` is the environment that the program starts from, without RINGRIFT_ variables (configuration and secrets
    of the node). Variables of the template override it, and those of the workload contract override both. Raises
    TemplateError.
    """
    built_in = {
        "job": job.job,
        "work": work.work,
        "config": work.params.get(CONFIG, work.config),
        **board_of(work.config),
        "fence": str(job.fence),
        "seed": str(seed_of(work.work)),
        "gpus": ",".join(job.gpus),
        "job_dir": str(paths.job_dir),
        "out": str(paths.job_dir / "out"),
        "checkpoint": str(paths.job_dir / "checkpoint"),
        "python": template.defaults.get("python", paths.python),
        "adapters": str(ADAPTERS),
    }
    if template.tree:
        built_in["tree"] = str(paths.job_dir / "tree")
    if template.private:
        built_in |= {"home": str(paths.job_dir / "home"), "tmp": str(paths.job_dir / "tmp")}

    params = engine_modes.told(template.argv, work.params)

    def value(name: str) -> str | None:
        if name.startswith("inputs:"):
            path = paths.lists.get(name.removeprefix("inputs:"))
            return str(path) if path else None
        if ending := _ENDING.fullmatch(name):
            path = paths.inputs.get(ending[1]) if ending[1] not in params else None
            return f"{path}{ending[2]}" if path else value(ending[1])
        if name in params:
            return params[name]
        if name in paths.inputs:
            return str(paths.inputs[name])
        return built_in.get(name, template.defaults.get(name))

    known = (*sorted({*work.params, *template.defaults}), *sorted(paths.inputs)[:20], *BUILT_IN)

    def fill(place: str, text: str) -> str:
        filled = _fill(place, text, value, known)
        if "\0" in filled:
            raise TemplateError(f"{place} contains a zero byte after it was filled in")
        return filled

    told = engine_modes.weighing(template.argv, {**template.defaults, **work.params})
    argv = tuple(
        fill(f"argv[{i}]", one)
        for i, text in enumerate((*template.argv, *(told if WEIGHTS in paths.inputs else ())))
        for one in _for_each(text, paths.inputs, work.params)
    )
    result = tuple(fill(f"result[{i}]", text) for i, text in enumerate(template.result))
    variables = {name: fill(f"env {name}", text) for name, text in template.env.items()}
    env = job_environment(job, paths.job_dir, inherited, variables, private=template.private)
    cwd = fill("cwd", template.cwd) if template.cwd else str(paths.job_dir)
    return ShimOrder(argv, env, cwd, template.nice, result=result)


def _for_each(text: str, inputs: Collection[str], params: Collection[str] = ()) -> list[str]:
    """An argument with `{each:PREFIX}` once for each of those inputs by name, else for the parameter of that name."""
    found = _EACH.search(text)
    if not found:
        return [text]
    names = sorted(name for name in inputs if name.startswith(found[1]))
    names = names or [name for name in params if name == found[1]]
    return [text.replace(found[0], f"{{{name}{found[2]}}}") for name in names]


def _texts(template: Template) -> list[tuple[str, str]]:
    places = [(f"argv[{i}]", text) for i, text in enumerate(template.argv)]
    places += [(f"result[{i}]", text) for i, text in enumerate(template.result)]
    places += [(f"env {name}", text) for name, text in template.env.items()]
    return [*places, ("cwd", template.cwd)]


def _fill(place: str, text: str, value: Callable[[str], str | None], known: tuple[str, ...]) -> str:
    # The text of a variable may be a secret.
    shown = place if place.startswith("env ") else f"{place} {text!r}"

    def one(match: re.Match[str]) -> str:
        whole = match.group()
        if whole in ("{{", "}}"):
            return whole[0]
        if whole in ("{", "}"):
            raise TemplateError(f"{shown} has a single {whole!r}; write it twice if it is meant as text")
        name = match.group(1)
        found = value(name)
        if found is None:
            names = f"; known here are {', '.join(known)}" if known else ""
            raise TemplateError(f"{shown} asks for {{{name}}}, which nothing provides{names}")
        return found

    return _BRACES.sub(one, text)

"""Validates job templates and renders them into a command line and environment. The functions are pure.

A placeholder `{name}` resolves to the first of: a work item parameter, the path of the input with that name, a built-in
value, or a template default. `{inputs:PREFIX}` is a file that lists the inputs whose names start with PREFIX. An
argument with `{each:PREFIX}` is repeated for each of those inputs, and omitted if there are none. `{NAME:.EXT}` is the
path of an input with that file extension, for programs that check the extension. `{{` and `}}` are literal braces.

A new built-in placeholder that names code or a directory must be listed in `placeholder_roles.py`. The exception is
`{cache}`: released templates have ordinary parameters of that name, which a `submit` token must still be able to set.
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
from executors.jobs import output_patterns
from executors.jobs.declared_outputs import list_output_patterns
from executors.jobs.environment import build_job_environment
from executors.jobs.input_files import STATE_DIR
from executors.process import job_cache
from executors.process.shim_client import ShimJobSpec
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.settings.branches import CONFIG
from statemachine.settings.templates import BRACES, OutputRule, Template

BUILT_IN = (
    *("job", "work", "config", "board", "players", "fence", "seed", "gpus", "job_dir", "out"),
    *("tree", "home", "tmp", "checkpoint", "python", "adapters"),
)
#: Placeholders for launchers such as torchrun. A template default overrides them, unlike those in `BUILT_IN`, because
#: templates have their own parameters with names such as `nodes` and `rank`.
LAUNCHER = ("nodes", "rank", "gpu_count", "nproc", "master_addr", "master_port")
#: The rendezvous ports of single-node jobs. They lie below the range from which Linux assigns outgoing ports.
SINGLE_NODE_PORTS = range(20_000, 30_000)
FIRST_OPENING, OPENING_SEED, MACHINE_SPEED = "first_opening", "opening_seed", "machine_speed"
#: The built directories of the two players' code versions. Without a code version, they are the job's `{tree}`.
PLAYER_TREES = ("tree_a", "tree_b")
#: The directory of the job's code version that was built with the input `model`.
MODEL_TREE = "tree_model"
#: The values of evaluation placeholders that neither the work item nor the template sets.
FALLBACKS = {"options_a": "{}", "options_b": "{}", OPENING_SEED: "0"}
#: The directory that the jobs of a project share on a node. Any other value of that name overrides it.
CACHE = "cache"
#: The placeholders outside `BUILT_IN` that a node fills in by itself.
AUTOMATIC = frozenset({*LAUNCHER, *PLAYER_TREES, *FALLBACKS, FIRST_OPENING, MACHINE_SPEED, CACHE})
#: Name of the input that holds heuristic weights. Known programs receive it even if `argv` does not reference it.
WEIGHTS = "weights"
#: Directory of the adapters that connect a known project's scripts to the training pipeline. They run with that
#: project's Python interpreter.
ADAPTERS = Path(__file__).parents[1] / "adapters"

#: Maximum number of named groups in a pattern, so that they fit into a job's counts with the output rules' units.
MAX_GROUPS = 32

#: A placeholder name may contain spaces, as the options of UCI engines do.
_NAME = re.compile(r"[A-Za-z0-9]( ?[A-Za-z0-9._:@/+-])*")
#: Matches a config key. The key of an experiment branch has an additional ".NAME" suffix.
_CONFIG = re.compile(r"([^.]+)_([0-9]+)p(?:\..+)?|(.+)_([0-9]+)p")
_EACH = re.compile(r"\{each:([^{}:]*)((?::\.[A-Za-z0-9.]+)?)\}")
_EXTENSION = re.compile(r"(.+):(\.[A-Za-z0-9.]+)")


class TemplateError(Exception):
    """A template cannot be rendered for a work item. The message gives the field and the available placeholders."""


@dataclass(frozen=True, slots=True)
class JobPaths:
    """The file paths of a job. `inputs` maps input names to files, and `lists` maps prefixes to list files."""

    job_dir: Path
    python: str
    inputs: Mapping[str, Path] = field(default_factory=dict)
    lists: Mapping[str, Path] = field(default_factory=dict)
    #: The cache that contains `{cache}`, or None if the job has none.
    cache: Path | None = None


def derive_seed_from_id(work: str) -> int:
    """Derive a seed in 0..2**31-1 from a work item ID. All jobs of the item get the same seed."""
    return int.from_bytes(hashlib.sha256(work.encode()).digest()[:4], "big") & 0x7FFFFFFF


def build_launcher_placeholder_values(job: Job, job_dir: Path) -> dict[str, int | str]:
    """Return the values of the `LAUNCHER` placeholders. A job without a gang is rank 0 of one node, on loopback."""
    if job.gang:
        nodes, address, port = job.needs.nodes, job.gang.address, job.gang.port
    else:
        # The fence separates the jobs of one node, and the directory separates several nodes on one machine.
        offset = derive_seed_from_id(str(job_dir.parent)) + job.fence
        nodes, address, port = 1, "127.0.0.1", SINGLE_NODE_PORTS[offset % len(SINGLE_NODE_PORTS)]
    return dict(zip(LAUNCHER, (nodes, job.rank, len(job.gpus), len(job.gpus) or 1, address, port), strict=True))


def parse_config_key(config: str) -> dict[str, str]:
    """Return `board` and `players` for a config key such as hex8_2p, or an empty dict for any other string."""
    match = _CONFIG.fullmatch(config)
    return {"board": match[1] or match[3], "players": match[2] or match[4]} if match else {}


def list_input_placeholder_prefixes(template: Template) -> tuple[str, ...]:
    """Return the prefix of each `{inputs:PREFIX}` placeholder.

    The list files must exist before `render_job_command` is called.
    """
    prefixes = {
        name.removeprefix("inputs:")
        for _, text in _list_fields_with_placeholders(template)
        for name in BRACES.findall(text)
        if name.startswith("inputs:")
    }
    return tuple(sorted(prefixes))


def used_parameter_names(template: Template) -> set[str]:
    """Return the names of the work item parameters that a template uses."""
    names = {_strip_placeholder_modifiers(name) for name in _list_template_placeholders(template)}
    names.difference_update(BUILT_IN)
    names.update(template.defaults)
    if engine_modes.identify_selfplay_program(template.argv):
        names.add("engine")
    return names


def find_single_and_list_placeholders(template: Template) -> tuple[set[str], set[str]]:
    """Return the names that a template uses for single values, and the prefixes that it uses for lists of inputs."""
    names = _list_template_placeholders(template)
    single = {_strip_placeholder_modifiers(name) for name in names if not name.startswith("each:")}
    listed = {_strip_placeholder_modifiers(name) for name in names if name.startswith("each:")}
    return single, listed | {*list_input_placeholder_prefixes(template)}


def find_placeholder_names_in_text(text: str) -> list[str]:
    """Return the names of the values that a text uses. A list of inputs is returned as `PREFIX*`."""
    sources = []
    for placeholder in filter(None, BRACES.findall(text)):
        name = _strip_placeholder_modifiers(placeholder).removeprefix("inputs:")
        sources.append(f"{name}*" if placeholder.startswith(("each:", "inputs:")) else name)
    return sources


def extract_leading_placeholders(text: str) -> str:
    """Return the placeholders at the start of a text, with their braces. Any of them may be empty when rendered."""
    return "".join(re.findall(r"^(?:\{[^{}]+\})+", text))


def select_inputs_by_prefix(inputs: Collection[str], prefix: str) -> list[str]:
    """Return the sorted names of the inputs that `{each:PREFIX}` and `{inputs:PREFIX}` select.

    A stage may get its first file twice, as `data` and as `data-0000-NAME`. The list has it once.
    """
    repeated = {name.partition("-0000-")[0] for name in inputs if "-0000-" in name}
    return sorted(name for name in inputs if name.startswith(prefix) and name not in repeated)


def find_placeholders_without_value(template: Template, work: AddWork, inputs: Collection[str]) -> list[str]:
    """Return the template's placeholders that have no value for a work item with the given inputs."""
    available = {*BUILT_IN, *AUTOMATIC}
    if not (template.tree or template.project):
        available -= {"tree", *PLAYER_TREES}
    if not template.private:
        available -= {"home", "tmp"}
    if not parse_config_key(work.config):
        available -= {"board", "players"}
    available |= {*work.params, *inputs, *template.defaults}
    if template.state:
        available.add("state")
    if template.project and "model" in inputs:
        available.add(MODEL_TREE)
    if all(_strip_placeholder_modifiers(name) in available for name in _list_template_placeholders(template)):
        return []
    texts = [
        expanded
        for _, text in _list_fields_with_placeholders(template)
        for expanded in _expand_argument_per_matching_input(text, inputs, work.params)
    ]
    required = dict.fromkeys(_strip_placeholder_modifiers(name) for name in _extract_placeholder_names(tuple(texts)))
    return [name for name in required if name not in available]


def _list_template_placeholders(template: Template) -> tuple[str, ...]:
    return _extract_placeholder_names((*template.argv, *template.result, *template.env.values(), template.cwd))


@lru_cache(1024)
def _extract_placeholder_names(texts: tuple[str, ...]) -> tuple[str, ...]:
    """Return the placeholder names in the texts, except `{inputs:PREFIX}`, which always has a value."""
    names = dict.fromkeys(name for text in texts for name in BRACES.findall(text))
    return tuple(name for name in names if name and not name.startswith("inputs:"))


@lru_cache(1024)
def _strip_placeholder_modifiers(name: str) -> str:
    """Strip the modifiers from a placeholder name. For example, `model:.npz` and `each:model` become `model`."""
    extension_match = _EXTENSION.fullmatch(name)
    return (extension_match[1] if extension_match else name).removeprefix("each:")


def add_input_extension_aliases(template: Template, files: Mapping[str, Path]) -> dict[str, Path]:
    """Return the contents of `inputs/`: each input by name, plus an alias for each `{NAME:.EXT}` placeholder."""
    texts = [
        expanded
        for _, text in _list_fields_with_placeholders(template)
        for expanded in _expand_argument_per_matching_input(text, files)
    ]
    placeholders = {name for text in texts for name in BRACES.findall(text)}
    extension_matches = (match for name in sorted(placeholders) if (match := _EXTENSION.fullmatch(name)))
    return {**files, **{match[1] + match[2]: files[match[1]] for match in extension_matches if match[1] in files}}


def build_input_list_file_name(prefix: str) -> str:
    """Return the name of the list file for a prefix. Slashes in the prefix are escaped."""
    return f"inputs-{prefix.replace('/', '%2F')}.txt"


def find_template_errors(template: Template) -> list[str]:
    """Return the template's errors that do not depend on a work item, or an empty list if it is valid.

    The template is rendered as if every parameter and input were available, and its patterns are compiled.
    """
    problems = []
    for location, text in _list_fields_with_placeholders(template):
        try:
            _substitute_placeholders(
                location,
                text,
                lambda name: "" if name.startswith("inputs:") or _NAME.fullmatch(name) else None,
                lambda name: f"the unknown placeholder {{{name}}}",
            )
        except TemplateError as error:
            problems.append(str(error))
        if "\0" in text:
            problems.append(f"{location} contains a NUL byte")
        if _EACH.search(text) and not location.startswith("argv["):
            problems.append(f"{location} uses {{each:...}}, which repeats an argument and is allowed only in argv")
    problems += [f"env contains the invalid variable name {k!r}" for k in template.env if not k or "=" in k]
    if not template.argv[0].strip():
        problems.append("argv[0] is empty; set it to the program to run")
    if template.tree and not PurePosixPath(template.tree).is_absolute():
        problems.append(f"tree {template.tree!r} must be the absolute path of a directory on the nodes")
    codes = [code for code in template.exit_codes if not 0 < code < 256]
    problems += [f"exit_codes contains {code}, but failure exit codes must be from 1 to 255" for code in codes]
    for location, text, groups in (
        ("progress", template.progress, True),
        ("summary", template.summary, True),
        ("transient", template.transient, False),
    ):
        problems += _validate_output_regex(location, text, groups)
    for rule in template.outputs:
        problems += _validate_output_rule(rule, template)
    return problems


def _validate_output_regex(location: str, text: str, needs_groups: bool) -> list[str]:
    if not text:
        return []
    try:
        compiled = regex.compile(text)
    except regex.error as error:
        return [f"{location} {text!r} is not a valid regular expression: {error}"]
    if needs_groups and not compiled.groupindex:
        return [f"{location} {text!r} has no named group; capture each count in a group such as (?P<games>[0-9]+)"]
    if len(compiled.groupindex) > MAX_GROUPS:
        return [f"{location} has {len(compiled.groupindex)} named groups, but the limit is {MAX_GROUPS}"]
    return []


def _validate_output_rule(rule: OutputRule, template: Template) -> list[str]:
    location = f"the output {rule.glob!r}"
    parts = PurePosixPath(rule.glob).parts
    if rule.glob.startswith("/") or ".." in parts or "**" in parts or "\0" in rule.glob:
        return [f"{location} must be inside out/ and cannot contain a leading slash, '..' or '**'"]
    problems = []
    if parts[:1] == ("tree",) and not (template.tree or template.project):
        problems.append(f"{location} starts with tree/, but the template has no tree")
    if parts[:1] == ("home",) and not template.private:
        problems.append(f"{location} starts with home/, but the template is not private")
    for method in filter(None, (rule.count, *rule.counts.values())):
        kind, _, argument = method.partition(":")
        if kind not in ("lines", "rows", "npz", "json") or bool(argument) != (kind != "lines"):
            problems.append(
                f"{location} has the invalid count method {method!r}; expected lines, rows:TABLE, npz:ARRAY or json:KEY"
            )
    if rule.distinct and (not rule.count or rule.distinct.count(":") not in (0, 2)):
        problems.append(
            f"{location} has distinct {rule.distinct!r}; "
            "distinct requires count and must be a JSON key or TABLE:GAME:MOVE"
        )
    if rule.directory and (rule.count or rule.counts):
        problems.append(f"{location} is a directory, whose contents cannot be counted; use `summary` for counts")
    if bool(rule.count) != bool(rule.unit):
        problems.append(f"{location} must set both count and unit, or neither")
    return problems


def render_job_command(
    template: Template, work: AddWork, job: Job, paths: JobPaths, inherited: Mapping[str, str]
) -> ShimJobSpec:
    """Render the template for one job. The caller sets the limits in the returned order.

    `inherited` is the base environment. Its RINGRIFT_ variables are removed, because they hold the node's configuration
    and secrets. Template variables override the base environment, and the variables of the workload contract override
    both. Raises TemplateError.
    """
    built_in = {
        "job": job.job,
        "work": work.work,
        "config": work.params.get(CONFIG, work.config),
        **parse_config_key(work.config),
        "fence": str(job.fence),
        "seed": str(derive_seed_from_id(work.work)),
        "gpus": ",".join(job.gpus),
        "job_dir": str(paths.job_dir),
        "out": str(paths.job_dir / "out"),
        "checkpoint": str(paths.job_dir / "checkpoint"),
        "python": template.defaults.get("python", paths.python),
        "adapters": str(ADAPTERS),
    }
    # With a fixed first opening, the confirmations of a search would repeat the games that selected its candidate.
    fallbacks = {**FALLBACKS, FIRST_OPENING: built_in["seed"]}
    if template.tree:
        built_in["tree"] = str(paths.job_dir / "tree")
        fallbacks |= dict.fromkeys(PLAYER_TREES, built_in["tree"])
    if template.state:
        built_in["state"] = str(paths.job_dir / STATE_DIR)
    if template.private:
        built_in |= {"home": str(paths.job_dir / "home"), "tmp": str(paths.job_dir / "tmp")}

    params = engine_modes.translate_engine_name_in_params(template.argv, work.params)
    is_cache_overridden = CACHE in params or CACHE in paths.inputs or CACHE in template.defaults
    is_cache_required = CACHE in find_single_and_list_placeholders(template)[0] and not is_cache_overridden
    if paths.cache is not None:
        fallbacks[CACHE] = str(job_cache.get_files_dir(paths.cache))

    def resolve_placeholder(name: str) -> str | None:
        if name.startswith("inputs:"):
            path = paths.lists.get(name.removeprefix("inputs:"))
            return str(path) if path else None
        if extension_match := _EXTENSION.fullmatch(name):
            path = paths.inputs.get(extension_match[1]) if extension_match[1] not in params else None
            return f"{path}{extension_match[2]}" if path else resolve_placeholder(extension_match[1])
        if name in params:
            return params[name]
        if name in paths.inputs:
            return str(paths.inputs[name])
        if name in LAUNCHER and name not in template.defaults:
            return str(build_launcher_placeholder_values(job, paths.job_dir)[name])
        return built_in.get(name, template.defaults.get(name, fallbacks.get(name)))

    def describe_missing_placeholder(name: str) -> str:
        if reason := _explain_unset_built_in(name, work.config):
            return f"{{{name}}}, which has no value because {reason}"
        names = (*sorted({*work.params, *template.defaults}), *sorted(paths.inputs)[:20], *built_in, *LAUNCHER)
        return f"the unknown placeholder {{{name}}}; available placeholders: {', '.join(dict.fromkeys(names))}"

    def render_field(place: str, text: str) -> str:
        filled = _substitute_placeholders(place, text, resolve_placeholder, describe_missing_placeholder)
        if "\0" in filled:
            raise TemplateError(f"{place} contains a NUL byte after placeholder substitution")
        return filled

    weight_args = engine_modes.get_heuristic_weight_arguments(template.argv, {**template.defaults, **work.params})
    arguments = template.argv
    if WEIGHTS in paths.inputs:
        arguments = (*arguments, *weight_args)
    argv = tuple(
        render_field(f"argv[{i}]", expanded)
        for i, text in enumerate(arguments)
        for expanded in _expand_argument_per_matching_input(text, paths.inputs, work.params)
    )
    result = tuple(render_field(f"result[{i}]", text) for i, text in enumerate(template.result))
    variables = {name: render_field(f"env {name}", text) for name, text in template.env.items()}
    env = build_job_environment(job, paths.job_dir, inherited, variables, private=template.private)
    cwd = render_field("cwd", template.cwd) if template.cwd else str(paths.job_dir)
    short_tmpdir = template.private and "TMPDIR" not in template.env
    return ShimJobSpec(
        argv,
        env,
        cwd,
        template.nice,
        result=result,
        log_keywords=tuple(output_patterns.list_template_keywords(template)),
        stop_target=template.stop_target,
        stdio=template.stdio,
        outputs=() if job.rank else list_output_patterns(template),
        verdict_codes=tuple(code for code, meaning in template.exit_codes.items() if meaning == "verdict"),
        short_tmpdir=short_tmpdir,
        cache=str(paths.cache or ""),
        is_cache_required=is_cache_required,
    )


def _explain_unset_built_in(name: str, config: str) -> str:
    """Return why a job lacks a built-in placeholder and what to do, or an empty string for any other name."""
    if name in ("board", "players"):
        cause = (
            f"the config name {config!r} does not end in a suffix such as _2p" if config else "the job has no config"
        )
        return f"{cause}; set a parameter named {name}, or use a config with a name such as blokus_4p"
    if name == "tree":
        return "the template has no code directory; set its `tree` or `project`"
    if name in ("home", "tmp"):
        return "the template is not private; set its `private` to true"
    return ""


def _expand_argument_per_matching_input(text: str, inputs: Collection[str], params: Collection[str] = ()) -> list[str]:
    """Expand an `{each:PREFIX}` argument for each matching input, or for the parameter PREFIX if no input matches."""
    match = _EACH.search(text)
    if not match:
        return [text]
    names = select_inputs_by_prefix(inputs, match[1])
    names = names or [name for name in params if name == match[1]]
    return [text.replace(match[0], f"{{{name}{match[2]}}}") for name in names]


def _list_fields_with_placeholders(template: Template) -> list[tuple[str, str]]:
    places = [(f"argv[{i}]", text) for i, text in enumerate(template.argv)]
    places += [(f"result[{i}]", text) for i, text in enumerate(template.result)]
    places += [(f"env {name}", text) for name, text in template.env.items()]
    return [*places, ("cwd", template.cwd)]


def _substitute_placeholders(
    place: str, text: str, value: Callable[[str], str | None], describe_missing: Callable[[str], str]
) -> str:
    # Do not quote the value of an environment variable, because it may be a secret.
    location = place if place.startswith("env ") else f"{place} {text!r}"

    def substitute(match: re.Match[str]) -> str:
        token = match.group()
        if token in ("{{", "}}"):
            return token[0]
        if token in ("{", "}"):
            raise TemplateError(f"{location} has an unmatched {token!r}; write it twice for a literal brace")
        name = match.group(1)
        replacement = value(name)
        if replacement is None:
            raise TemplateError(f"{location} uses {describe_missing(name)}")
        return replacement

    return BRACES.sub(substitute, text)

"""Validates the `sbatch` options of a pilot, and derives the CPUs, memory and GPUs that they request on one node."""

from __future__ import annotations

import argparse
import math
import re
from typing import NamedTuple, NoReturn

#: The options that a machine type must not contain, with the reason.
RESERVED_OPTIONS = {
    ("--time", "-t"): "use the field `time`",
    ("--job-name", "-J"): "the autoscaler identifies pilots by their names",
    ("--output", "-o"): "use the field `log_dir`",
    ("--array", "-a"): "each pilot is one job",
    ("--clusters", "-M"): "run the provider on a login node of that cluster",
    ("--wrap",): "use the field `setup`",
    ("--wait", "-W"): "the provider must return when the job is submitted",
}
_COUNT_OPTIONS = (
    ("--ntasks", "-n"),
    ("--ntasks-per-node", "--tasks-per-node"),
    ("--ntasks-per-gpu",),
    ("--cpus-per-task", "-c"),
    ("--cpus-per-gpu",),
    ("--mincpus",),
)
_TEXT_OPTIONS = (
    *(("--nodes", "-N"), ("--sockets-per-node",), ("--gres",), ("--tres-per-task",)),
    *(("--mem",), ("--mem-per-cpu",), ("--mem-per-gpu",)),
    *(("--gpus", "-G"), ("--gpus-per-node",), ("--gpus-per-task",), ("--gpus-per-socket",)),
)
#: Short options without a value, which can precede another option in the same word, as in `-Hc4`.
_SWITCHES = (("--overcommit", "-O"), ("-H",), ("-Q",), ("-s",), ("-v",))
_GB_PER_UNIT = {"k": 2**-20, "m": 2**-10, "": 2**-10, "g": 1, "t": 2**10}


class SbatchOptionError(Exception):
    """The options are invalid, or not allowed for a pilot."""


class RequestedResources(NamedTuple):
    cpus: int
    gpus: int
    #: 0 if the options do not state an amount.
    ram_gb: float


class _SbatchOptionParser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise SbatchOptionError(f"invalid `sbatch` options: {message}")


def derive_requested_resources(words: list[str], stated_gpus: int | None = None) -> RequestedResources:
    """Return the resources that `sbatch` arguments request. `stated_gpus` overrides the number of GPUs."""
    options = _parse_options(words)
    # With both options, versions of Slurm differ, and all of them grant at least the CPUs of --ntasks.
    tasks = options.ntasks or options.ntasks_per_node
    gpus = _count_requested_gpus(options, tasks) if stated_gpus is None else stated_gpus
    tasks = tasks or options.ntasks_per_gpu * gpus or 1
    cpus_per_task = options.cpus_per_task or _count_resource(options.tres_per_task, "cpu") or 1
    cpus = cpus_per_task if options.overcommit else cpus_per_task * tasks
    if options.cpus_per_gpu and gpus:
        cpus = max(options.cpus_per_gpu * gpus, cpus)
    cpus = max(cpus, options.mincpus)
    ram_gb = (
        _parse_memory_gb("--mem", options.mem)
        or _parse_memory_gb("--mem-per-cpu", options.mem_per_cpu) * cpus
        or _parse_memory_gb("--mem-per-gpu", options.mem_per_gpu) * gpus
    )
    return RequestedResources(cpus, gpus, ram_gb)


def _parse_options(words: list[str]) -> argparse.Namespace:
    """Parse the options that concern a pilot. Like `sbatch`, accept unambiguous prefixes of long options."""
    _reject_words_without_option(words)
    parser = _SbatchOptionParser(add_help=False)
    for flags in RESERVED_OPTIONS:
        parser.add_argument(*flags, dest=flags[0], nargs="?", const="set")
    for count_flags in _COUNT_OPTIONS:
        parser.add_argument(*count_flags, type=int, default=0)
    for text_flags in _TEXT_OPTIONS:
        parser.add_argument(*text_flags, default="")
    for switch_flags in _SWITCHES:
        parser.add_argument(*switch_flags, action="store_true")
    options, _ = parser.parse_known_args(words)
    for (flag, *_), reason in RESERVED_OPTIONS.items():
        if getattr(options, flag) is not None:
            raise SbatchOptionError(f"`sbatch` must not contain {flag}; {reason}")
    if options.nodes not in ("", "1", "1-1"):
        raise SbatchOptionError(f"--nodes is {options.nodes}, but a pilot uses one node; raise `max_running` instead")
    for name, value in vars(options).items():
        if isinstance(value, int) and value < 0:
            raise SbatchOptionError(f"--{name.replace('_', '-')} is {value}; expected a positive number")
    return options


def _reject_words_without_option(words: list[str]) -> None:
    """Reject a word that `sbatch` would take for the name of the batch script."""
    for previous, word in zip(["", *words], words, strict=False):
        may_be_value = previous.startswith("-") and "=" not in previous
        if not word.startswith("-") and not may_be_value:
            raise SbatchOptionError(f"`sbatch` contains {word!r}; expected an option such as --gres=gpu:1")


def _count_requested_gpus(options: argparse.Namespace, tasks: int) -> int:
    gpus_per_task = _count_gpus("--gpus-per-task", options.gpus_per_task)
    gpus_per_task = gpus_per_task or _count_resource(options.tres_per_task, "gpu")
    if gpus_per_task:
        # Slurm 22.05 does not derive the number of tasks from --gpus, and grants only the GPUs of the tasks.
        return gpus_per_task * max(tasks, 1)
    minimum_sockets = options.sockets_per_node.partition("-")[0]
    sockets = int(minimum_sockets) if minimum_sockets.isdecimal() else 1
    gpus = max(
        _count_gpus("--gpus", options.gpus),
        _count_gpus("--gpus-per-node", options.gpus_per_node),
        _count_gpus("--gpus-per-socket", options.gpus_per_socket) * sockets,
        _count_resource(options.gres, "gpu"),
    )
    if not gpus and options.ntasks_per_gpu:
        return math.ceil(tasks / int(options.ntasks_per_gpu))
    return gpus


def _count_gpus(option: str, specification: str) -> int:
    """Count the GPUs in a list such as `2`, `a100` or `a100:2,v100:1`."""
    counts = [entry.rpartition(":")[2] for entry in specification.split(",") if entry]
    if any(re.fullmatch(r"-[0-9]+|[0-9]*\.[0-9]+", count) for count in counts):
        raise SbatchOptionError(f"{option} is {specification!r}; expected a whole number of GPUs")
    return sum(int(count) if count.isdecimal() else 1 for count in counts)


def _count_resource(specification: str, resource: str) -> int:
    """Count one resource in a list such as `gpu:a100:2,tmp:10` or `cpu=4,gres/gpu=1`."""
    total = 0
    for entry in specification.split(","):
        name, _, amount = re.sub(r"^gres[:/]", "", entry).replace("=", ":").partition(":")
        if name.lower() == resource:
            total += _count_gpus(resource, amount or "1")
    return total


def _parse_memory_gb(option: str, text: str) -> float:
    """Parse a memory size in the format of `sbatch --mem`. An omitted option is 0."""
    match = re.fullmatch(r"([0-9]+)([kmgt]?)b?", text.lower() or "0")
    if match is None:
        raise SbatchOptionError(f"{option} is {text!r}; expected a size such as 32G")
    return int(match[1]) * _GB_PER_UNIT[match[2]]

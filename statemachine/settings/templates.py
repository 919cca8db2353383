"""The settings template/NAME, which define how an agent starts a work item's program and interprets its result."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from msgspec import Meta, Struct

from statemachine.feature_levels import (
    CODE_VERSIONS,
    DIRECTORY_OUTPUTS,
    EXTRA_OUTPUT_COUNTS,
    SEAT_COUNTS,
    STDIO_FILES,
    STOP_TARGETS,
    TRAINING_STATES,
    TREE_EXCLUSIONS,
)
from statemachine.quantities import ANY_DURATION, DURATION
from statemachine.types import Id, Natural, Needs, Params, Short, Text
from statemachine.versioned_structs import SinceLevel


class OutputRule(Struct, frozen=True, forbid_unknown_fields=True):
    """A rule for finding output files that a program does not report, and for counting their contents.

    `glob` is relative to out/. It may start with `tree/` or `home/` if the template uses those directories.
    """

    #: The pattern of the files, relative to the job's output directory.
    glob: Annotated[str, Meta(min_length=1, max_length=256)]
    #: The artifact kind: `model`, `games` (training data), `records` (games that are only viewed, such as PGN or SGF
    #: files), or any other name, under which the next stage can read the files.
    kind: Id
    #: How to count: lines, rows:TABLE or rows:TABLE:COLUMN=VALUE (SQLite), npz:ARRAY (length of the first axis), or
    #: json:KEY (a number at any depth). If empty, nothing is counted.
    count: Short = ""
    #: The name of the count, such as games. If set, the count must be greater than zero.
    unit: Short = ""
    #: If true, it is not an error if no file matches.
    optional: bool = False
    #: If true, the files of a stopped job count, and complete its item. Every required rule must then have this field.
    partial: bool = False
    #: Additional counts for the same file, mapping a name to a counting method. They may be zero, as for draws.
    counts: Annotated[dict[Short, Short], Meta(max_length=16), SinceLevel(EXTRA_OUTPUT_COUNTS)] = {}
    #: Where a game's moves are stored in the file: a JSON Lines key, or TABLE:GAME:MOVE in SQLite. If set, games with
    #: identical moves are counted once.
    distinct: Annotated[Short, SinceLevel(EXTRA_OUTPUT_COUNTS)] = ""
    #: If true, `glob` matches directories instead of files. Each directory is stored as one artifact, and is unpacked
    #: for the jobs that read it. In `ringrift.toml`, `dir = "net"` is short for `glob = "net", directory = true`.
    directory: Annotated[bool, SinceLevel(DIRECTORY_OUTPUTS)] = False


class Restart(Struct, frozen=True, forbid_unknown_fields=True):
    """The policy for restarting a failed program on the same node, before the failure is reported to the cluster.

    A program is never restarted if it would fail again immediately or was stopped externally.
    """

    #: Maximum number of restarts within one job.
    attempts: Annotated[int, Meta(ge=0, le=20)] = 2
    #: The error classes that may be transient and therefore cause a restart.
    on: Annotated[tuple[Literal["infrastructure", "cuda", "user"], ...], Meta(max_length=3)] = (
        "infrastructure",
        "cuda",
    )
    #: The delay before the first restart. It doubles with each restart, up to `cap_ms`.
    delay_ms: Annotated[int, Meta(ge=0, le=600_000), ANY_DURATION] = 10_000
    #: Maximum delay before a restart.
    cap_ms: Annotated[int, Meta(ge=0, le=600_000), ANY_DURATION] = 120_000
    #: Maximum extra delay, in percent.
    jitter_percent: Annotated[int, Meta(ge=0, le=100)] = 25


#: Matches a placeholder, whose name is the group, and any other brace, which is doubled if it is literal.
BRACES = re.compile(r"\{\{|\}\}|\{([^{}]*)\}|[{}]")

ExitMeaning = Literal["verdict", "user", "infrastructure", "oom", "cuda", "preempted", "no_output"]


class Template(Struct, frozen=True, forbid_unknown_fields=True):
    """A job template: how to start a work item's program, and how to read its result if it writes no result.json.

    In argv, result and env, `{name}` expands to the first of these that exists: the item's parameter, the path of the
    input with that name, or one of job, work, config, board, players, fence, seed, gpus, job_dir, out, tree, home, tmp,
    checkpoint and python. `{inputs:PREFIX}` is a file that lists the paths of the inputs whose names start with PREFIX,
    one per line. An argument that contains `{each:PREFIX}` is repeated for each such input, and omitted if there are
    none. `{NAME:.EXT}` is the path of an input with that file extension. For launchers such as torchrun, nodes, rank,
    gpu_count, nproc, master_addr and master_port are also available.
    """

    #: The program and its arguments, with placeholders. They are not interpreted by a shell.
    argv: Annotated[tuple[Text, ...], Meta(min_length=1, max_length=256)]
    #: Additional environment variables of the program. Only administrators and its nodes can read the values.
    env: Params = {}
    #: The working directory of the program. Default: the job's directory. For a stage in `ringrift.toml`, the default
    #: is `{tree}`, the job's copy of the project.
    cwd: Text = ""
    #: Default values for parameters that an item does not set.
    defaults: Params = {}
    #: A directory on the node. Each job gets its own copy of it at {tree}.
    tree: Text = ""
    #: Patterns of paths to exclude from the job's copy of the code, relative to its root, such as data/*.db.
    leave_out: Annotated[tuple[Short, ...], Meta(max_length=64), SinceLevel(TREE_EXCLUSIONS)] = ()
    #: The project (setting project/NAME) whose selected code version is used instead of a directory on the node.
    project: Annotated[Short, SinceLevel(CODE_VERSIONS)] = ""
    #: If true, HOME, TMPDIR and the XDG directories are inside the job's directory.
    private: bool = False
    #: Output kinds that the job must produce. If one is missing, the job fails even with exit code 0.
    require_outputs: tuple[Short, ...] = ()
    #: The names of the counts, such as `games`, that the job must report as greater than zero.
    require_counts: tuple[Short, ...] = ()
    #: Rules for finding and counting output files.
    outputs: Annotated[tuple[OutputRule, ...], Meta(max_length=32)] = ()
    #: A regular expression for progress lines. Its named groups in the latest matching line are cumulative counts, and
    #: NAME_total is the target for NAME.
    progress: Text = ""
    #: A regular expression whose named groups in the last matching line are counts (integers) or metrics (other
    #: values).
    summary: Text = ""
    #: A command that prints the result as one JSON object after the program has succeeded.
    result: Annotated[tuple[Text, ...], Meta(max_length=256)] = ()
    #: The meaning of non-zero exit codes. `verdict` denotes a negative result, not a crash.
    exit_codes: Annotated[dict[int, ExitMeaning], Meta(max_length=64)] = {}
    #: A regular expression. If a failed job's last lines match it, the failure is attributed to the machine, not the
    #: item.
    transient: Text = ""
    #: Resource requirements for items that do not specify their own.
    needs: Needs | None = None
    #: Time between SIGTERM and SIGKILL. If 0, `timing.grace_ms` applies.
    grace_ms: Annotated[Natural, DURATION] = 0
    #: The niceness of the program. A higher value gives it a lower CPU priority.
    nice: Annotated[int, Meta(ge=0, le=19)] = 0
    #: The policy for restarting a failed program on the same node. If unset, every failure is reported to the cluster,
    #: which decides whether to retry.
    restart: Restart | None = None
    #: The number of seats that `participant_a` has in each game, for an evaluation that reports only wins, losses and
    #: draws. `both` means one seat in half of the games and all but one seat in the other half. Null if unknown.
    seats_a: Annotated[Annotated[int, Meta(ge=1, le=7)] | Literal["both"] | None, SinceLevel(SEAT_COUNTS)] = None
    #: If true, `{state}` is a directory that is stored when the job succeeds and given to the config's next training
    #: job. In `ringrift.toml`, using `{state}` sets this field.
    state: Annotated[bool, SinceLevel(TRAINING_STATES)] = False
    #: The processes that receive SIGTERM when the job is stopped. `group` is the job's whole process group. `main` is
    #: only the topmost processes that handle the signal, so that a trainer's data loaders keep running while it saves.
    #: `projects add` sets `main` for new stages.
    stop_target: Annotated[Literal["group", "main"], SinceLevel(STOP_TARGETS)] = "group"
    #: Whether the program's stdout and stderr are `pipes` or regular `files`. Only files support `fsync` and `seek`,
    #: and only pipes keep the earlier output after `> /dev/stdout`. The default is stored as `auto`, and means `pipes`.
    stdio: Annotated[Literal["auto", "pipes", "files"], SinceLevel(STDIO_FILES)] = "auto"

"""The settings template/NAME: how an agent starts the program of a work item, and how its end is read."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from statemachine.feature_levels import Since
from statemachine.types import Id, Natural, Needs, Params, Short, Text


class OutputRule(Struct, frozen=True, forbid_unknown_fields=True):
    """Files that a program leaves without a word about them, and what to count in them.

    `glob` is below out/; it may begin with `tree/` or `home/` where the template has those.
    """

    glob: Annotated[str, Meta(min_length=1, max_length=256)]
    kind: Id
    #: lines, rows:TABLE or rows:TABLE:COLUMN=VALUE (SQLite), npz:ARRAY (its first axis), json:KEY (a number at any
    #: depth), or nothing
    count: Short = ""
    #: what the count is called, such as games; a rule with one must count more than zero
    unit: Short = ""
    #: nothing is missed when no file fits
    optional: bool = False
    #: a program that was stopped before its end may have left a part of it that is worth keeping
    partial: bool = False
    #: more counts of the same file, name to how; these may be zero, such as the draws of a match
    counts: Annotated[dict[Short, Short], Meta(max_length=16), Since(2)] = {}
    #: where the moves of a game are, so that copies count once: a JSON key of lines, or TABLE:GAME:MOVE of SQLite
    distinct: Annotated[Short, Since(2)] = ""


class Restart(Struct, frozen=True, forbid_unknown_fields=True):
    """How a program that failed is started again on its node, before its failure is reported and the item moves.

    What would fail again at once, or was ended by others, is never started again:
    see `executors.agent.runner.restart_policy`.
    """

    #: starts after the first one, under one job
    attempts: Annotated[int, Meta(ge=0, le=20)] = 2
    #: classes of failures that may be over when it is tried again
    on: Annotated[tuple[Literal["infrastructure", "cuda", "user"], ...], Meta(max_length=3)] = (
        "infrastructure",
        "cuda",
    )
    #: the wait before the first restart; it doubles with each one up to the cap
    delay_ms: Annotated[int, Meta(ge=0, le=600_000)] = 10_000
    cap_ms: Annotated[int, Meta(ge=0, le=600_000)] = 120_000
    #: a wait is up to this much longer, in per cent
    jitter_percent: Annotated[int, Meta(ge=0, le=100)] = 25


ExitMeaning = Literal["verdict", "user", "infrastructure", "oom", "cuda", "preempted", "no_output"]


class Template(Struct, frozen=True, forbid_unknown_fields=True):
    """How a program is started for a work item, and how its end is read when it writes no result.json.

    `{name}` in argv, result and env is a parameter of the item, else the path of an input of that name, else one
    of job, work, config, board, players, fence, seed, gpus, job_dir, out, tree, home, tmp, checkpoint, python.
    `{inputs:PREFIX}` is a file that lists the paths of the inputs whose name starts with PREFIX, one a line.
    An argument with `{each:PREFIX}` is given once for each of them, and not at all when there is none. `{NAME:.EXT}` is
    an input's path with that ending.
    """

    argv: Annotated[tuple[Text, ...], Meta(min_length=1, max_length=256)]
    env: Params = {}
    cwd: Text = ""
    #: values for parameters that an item does not name
    defaults: Params = {}
    #: a directory on the node of which each attempt gets a copy of its own, at {tree}
    tree: Text = ""
    #: what the copy does without, as patterns of paths below the tree, such as data/*.db
    leave_out: Annotated[tuple[Short, ...], Meta(max_length=64), Since(2)] = ()
    #: in place of a directory of the node: the selected version of this project, from the setting project/NAME
    project: Annotated[Short, Since(3)] = ""
    #: HOME, TMPDIR and the XDG directories lie inside the attempt's folder
    private: bool = False
    #: kinds of outputs without which exit code 0 is still a failure
    require_outputs: tuple[Short, ...] = ()
    #: counts that must be above zero
    require_counts: tuple[Short, ...] = ()
    outputs: Annotated[tuple[OutputRule, ...], Meta(max_length=32)] = ()
    #: a pattern whose named groups in the newest line that fits are cumulative counts; NAME_total is its aim
    progress: Text = ""
    #: a pattern whose named groups in the last line that fits are counts (whole numbers) and metrics (others)
    summary: Text = ""
    #: a command that prints the result as one JSON object when the program has ended well
    result: Annotated[tuple[Text, ...], Meta(max_length=256)] = ()
    #: what exit codes other than 0 mean; `verdict` is an answer of "no" and not a crash
    exit_codes: Annotated[dict[int, ExitMeaning], Meta(max_length=64)] = {}
    #: a failure whose last lines fit this pattern is the machine's (it was busy), not the item's
    transient: Text = ""
    #: what an item that names no needs takes
    needs: Needs | None = None
    grace_ms: Natural = 0
    nice: Annotated[int, Meta(ge=0, le=19)] = 0
    #: None is no restart on the node: each failure is reported, and the cluster decides
    restart: Restart | None = None
    #: for an evaluation that counts wins, losses and draws alone: how many seats participant_a has in each game, or
    #: `both`, one in half of the games and all the others in the rest; null: nobody knows
    seats_a: Annotated[Annotated[int, Meta(ge=1, le=7)] | Literal["both"] | None, Since(3)] = None

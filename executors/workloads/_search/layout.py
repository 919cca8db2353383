"""The arrays that the kernels work on.

A kernel is a plain function that Numba compiles. Each of its parameters is an `int` or one of the array types below,
whose annotations give the element type and the number of dimensions. A kernel allocates nothing and raises nothing.
Compiled kernels do not check indices, so their callers must validate everything that a game or a network supplies.
"""

from __future__ import annotations

from typing import Annotated

import numpy as np

from executors.workloads.games.base import Array

#: The `mover` of a chance node. Its edges are outcomes, whose `logit` is the probability itself.
CHANCE = -1
#: The `edge_count` of a chance node until its second visit, and the action of the leaf that this visit creates. Most
#: chance nodes get only one visit, and a node can have thousands of outcomes.
UNLISTED = -1
#: A position in a tree. A finished game has no edges.
NODE = np.dtype(
    [
        ("parent", np.int64),  # -1 for a root.
        ("mover", np.int64),
        ("first_edge", np.int64),
        ("edge_count", np.int64),
        ("opened", np.int64),  # The number of edges that have been chosen at least once. They come first.
        ("visits", np.int64),
        ("score_sum", np.float32),  # The scores of these visits for the player who moves at the parent.
        ("top_logit", np.float32),
        ("prior", np.float64),  # Relative to the parent's most likely action. Unused below a chance node.
        ("unopened_mass", np.float64),  # The priors of the unopened edges, relative to the best one. 0 if unknown.
    ]
)
#: A legal action. `child` is -1 until a simulation has followed the edge.
EDGE = np.dtype([("action", np.int32), ("child", np.int32), ("logit", np.float32)])
#: The progress of sequential halving: each of the root's first `candidates` edges is to get `visit_goal` visits.
HALVING = np.dtype([("candidates", np.int64), ("visit_goal", np.int64)])
#: The constants of a search. `kept_actions` limits the edges that a node below the root chooses from.
SETTINGS = np.dtype(
    [
        ("kept_actions", np.int64),
        ("visit_offset", np.float64),
        ("score_scale", np.float64),
        ("score_span", np.float64),
    ]
)
#: A place in the cache. `start` is the number of values that were stored before those of this position. While the
#: network evaluates the position, `start` is -1 minus the number of earlier cache misses.
SLOT = np.dtype([("key", np.uint64), ("start", np.int64)])

Nodes = Annotated[Array, NODE, 1]
Edges = Annotated[Array, EDGE, 1]
Halvings = Annotated[Array, HALVING, 1]
Settings = Annotated[Array, SETTINGS, 1]
Slots = Annotated[Array, SLOT, 1]
Flags = Annotated[Array, np.bool_, 1]
Integers = Annotated[Array, np.int64, 1]
IntegerRows = Annotated[Array, np.int64, 2]
Hashes = Annotated[Array, np.uint64, 1]
Floats = Annotated[Array, np.float32, 1]
FloatRows = Annotated[Array, np.float32, 2]
Doubles = Annotated[Array, np.float64, 1]
#: Numba has no float16 on the CPU, so these hold the bits of floating-point numbers.
Float16Bits = Annotated[Array, np.uint16, 1]
Float16BitRows = Annotated[Array, np.uint16, 2]
Float32BitRows = Annotated[Array, np.uint32, 2]

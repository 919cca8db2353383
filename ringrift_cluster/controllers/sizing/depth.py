"""Chooses the automatic search depth of self-play, from a config's age and from the games that training cannot read.

The deciding quantity is the balanced depth, at which the machines play as many games as the trainer can read with its
fewest steps per game. It hardly depends on the current depth or the current steps, so the two cannot chase each
other. The chosen depth is somewhat higher: all machines then play, and the steps take up the trainer's remaining time.
"""

from __future__ import annotations

from ringrift_cluster.controllers.sizing.bounds import Bound, Choice
from ringrift_cluster.controllers.sizing.measurements import Measurements
from ringrift_cluster.controllers.sizing.search import DEPTH_MARGIN, DEPTHS, DepthRange, can_use_spare_machines

#: The lowest depth by the positions that self-play has produced. Imported games have no such positions.
SIMULATIONS_BY_POSITIONS = {200_000: 16, 600_000: 32}
#: The depth falls when it exceeds the balanced depth by this factor.
MAX_DEPTH_MARGIN = 2.2


def choose_depth(measured: Measurements, depths: DepthRange) -> Choice:
    """Return the depth of a config and its branches."""
    age_depths = (depth for positions, depth in SIMULATIONS_BY_POSITIONS.items() if measured.positions >= positions)
    lowest = Choice(depths.initial, Bound.INITIAL).at_least(max(age_depths, default=0), Bound.AGE)
    load = _compute_training_load(measured)
    if load is None or 1 / MAX_DEPTH_MARGIN <= load <= 1:
        machine_depth = depths.current
    elif load * depths.current > lowest.value:
        wanted_depth = DEPTH_MARGIN * (load * depths.current)
        machine_depth = next((depth for depth in DEPTHS if depth >= wanted_depth), DEPTHS[-1])
    else:
        machine_depth = 0
    machine_bound = Bound.KEPT if load is None else Bound.BUSY_SLOTS
    return lowest.at_least(machine_depth, machine_bound).at_most(*depths.choose_highest_now())


def _compute_training_load(measured: Measurements) -> float | None:
    """Return the balanced depth divided by the current depth, or None while the trainer's limit is unknown."""
    if not can_use_spare_machines(measured.settings):
        return 0
    training_rate = measured.trainer.estimate_peak_games_per_ms() if measured.trainer else None
    if training_rate is None:
        return None
    # The limit on self-play allows one job more than training can use, so a single spare slot is no surplus.
    playing_slots = measured.share * measured.fleet.slots - measured.training_slots - 1
    if playing_slots <= 0:
        return 0
    slot_rate = measured.fleet.estimate_games_per_slot_ms(measured.job_ms, measured.training_slots)
    return playing_slots * slot_rate / training_rate

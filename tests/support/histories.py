"""A long pseudo-random log of the state machine, the same one for a seed wherever it is made."""

from __future__ import annotations

import random

from statemachine.commands import encode_command
from statemachine.entries import encode_entry
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from tests.support.command_generators import (
    LEVEL_2_MAKERS,
    LEVEL_3_MAKERS,
    LEVEL_4_MAKERS,
    build_founding_commands,
    build_opening_commands,
    draw_next_commands,
    generate_gauntlet_games,
    generate_gpu_commands,
    generate_token_commands,
)
from tests.support.pipelines import pipeline_commands

#: (index, term, entry)
Log = list[tuple[int, int, bytes]]


def generate_history(seed: int, entries: int, level: int = SUPPORTED_FEATURE_LEVEL) -> Log:
    """Generate a log at a feature level, with a few commands per entry. Most are valid; some are late, stale or
    invalid.
    """
    rng, door = random.Random(seed), random.Random(~seed)
    machine = StateMachine()
    log: Log = []
    term, elapsed = 1, 0
    for index in range(1, entries + 1):
        if rng.random() < 0.01:
            term, elapsed = term + 1, 0
        elapsed += rng.choice((0, 3, 40, 250, 900, 1_900, 7_000))
        commands = (
            [build_opening_commands(level), build_founding_commands(machine.state, rng)][index > 1]
            if index < 3
            else draw_next_commands(machine.state, rng)
        )
        if index > 2 and door.random() < 0.1:
            commands = [*commands, *generate_token_commands(machine.state, door), *generate_gpu_commands(door)]
            if level > 1:
                commands += [c for maker in LEVEL_2_MAKERS for c in maker(machine.state, door)]
            if level > 2:
                commands += [c for maker in LEVEL_3_MAKERS for c in maker(machine.state, door)]
            if level > 3:
                commands += [c for maker in LEVEL_4_MAKERS for c in maker(machine.state, door)]
        if index > 2 and level > 3:
            commands = [*commands, *generate_gauntlet_games(machine.state), *pipeline_commands(machine.state, door)]
        entry = encode_entry(term, elapsed, [encode_command(c) for c in commands])
        machine.apply(index, term, entry)
        log.append((index, term, entry))
    return log

"""The kernels that prepare positions for the network, and that cache its outputs.

The cache is a ring of values: for each position, the scores and then the logits of the legal actions. A position's
values are contiguous, so the array extends beyond the ring's capacity by the size of the largest position.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from executors.workloads._search.layout import (
    Flags,
    Float16BitRows,
    Float16Bits,
    Float32BitRows,
    FloatRows,
    Floats,
    Hashes,
    Integers,
    Slots,
)

_FLOAT16_ONE, _FLOAT32_ONE = np.uint16(0x3C00), np.uint32(0x3F800000)
_ODD_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)
#: The `output_rows` of a position that the network does not evaluate.
_NO_ROW = -1


def read_cache(
    slots: Slots,
    ring: Floats,
    capacity: int,
    stored_values: int,
    earlier_misses: int,
    action_keys: Hashes,
    keys: Hashes,
    is_certain: Flags,
    movers: Integers,
    action_counts: Integers,
    actions: Integers,
    logits: Floats,
    scores: FloatRows,
    output_rows: Integers,
    missed_rows: Integers,
) -> int:
    """Write the logits and scores of cached positions. Return the number of distinct positions that are missing.

    `missed_rows` gets one row of each missing position, and `output_rows` each position's index in that list.
    """
    players = scores.shape[1]
    miss_count = end = 0
    for row in range(len(keys)):
        first, end = end, end + action_counts[row]
        output_rows[row] = _NO_ROW
        if is_certain[row]:
            continue
        # Equal observations can have different legal actions, as with en passant in chess.
        key = keys[row]
        for index in range(first, end):
            key += action_keys[actions[index]]
        keys[row] = key
        slot = _find_slot(slots, key)
        if slot["key"] == key and slot["start"] >= max(stored_values - capacity, 0):
            start = slot["start"] % capacity
            for turn in range(players):
                scores[row, (movers[row] + turn) % players] = ring[start + turn]
            for index in range(end - first):
                logits[first + index] = ring[start + players + index]
            continue
        if slot["key"] != key or -1 - slot["start"] < earlier_misses:
            slot["key"], slot["start"] = key, -1 - earlier_misses - miss_count
            missed_rows[miss_count] = row
            miss_count += 1
        output_rows[row] = -1 - slot["start"] - earlier_misses
    return miss_count


def write_cache(
    slots: Slots,
    ring: Floats,
    capacity: int,
    stored_values: int,
    keys: Hashes,
    movers: Integers,
    action_counts: Integers,
    actions: Integers,
    logits: Floats,
    scores: FloatRows,
    output_rows: Integers,
    network_logits: FloatRows,
    network_scores: FloatRows,
) -> int:
    """Copy the network's outputs to the missing positions and to the cache. Return the new `stored_values`."""
    players = scores.shape[1]
    end = 0
    for row in range(len(keys)):
        first, end, output_row = end, end + action_counts[row], output_rows[row]
        if output_row == _NO_ROW:
            continue
        start = stored_values % capacity
        for turn in range(players):
            scores[row, (movers[row] + turn) % players] = ring[start + turn] = network_scores[output_row, turn]
        for index in range(end - first):
            logits[first + index] = ring[start + players + index] = network_logits[output_row, actions[first + index]]
        slot = _find_slot(slots, keys[row])
        slot["key"], slot["start"] = keys[row], stored_values
        stored_values += players + end - first
    return stored_values


def _find_slot(slots: Slots, key: Any) -> Any:
    """The number of slots is a power of 2."""
    return slots[np.int64((key * _ODD_MULTIPLIER) >> np.uint64(40)) & (len(slots) - 1)]


def encode_openspiel_positions(
    tensors: Float32BitRows,
    movers: Integers,
    progress: Float16Bits,
    has_passed: Flags,
    is_chance: Flags,
    is_continued: Flags,
    action_counts: Integers,
    actions: Integers,
    cells: int,
    players: int,
    has_legal_plane: int,
    hash_keys: Hashes,
    observations: Float16BitRows,
    hashes: Hashes,
) -> int:
    """Write the observations of `OpenSpielGame` and their hashes, which omit the legal actions. Return their number.

    Finished games have no row in `tensors`, and are skipped.
    """
    size, seats_start = tensors.shape[1], observations.shape[1] - players * cells
    tensor_count = end = 0
    for row in range(len(movers)):
        first, end = end, end + action_counts[row]
        if first == end and not is_chance[row]:
            continue
        tensor, observation = tensors[tensor_count], observations[row]
        tensor_count += 1
        # Most tensors contain only 0 and 1, and this loop uses vector instructions.
        other_bits = np.uint32(0)
        for index in range(size):
            is_one = tensor[index] == _FLOAT32_ONE
            observation[index] = _FLOAT16_ONE if is_one else np.uint16(0)
            other_bits = np.uint32(other_bits | (np.uint32(0) if is_one else tensor[index]))
        for index in range(size if other_bits else 0):
            if tensor[index] and not observation[index]:
                observation[index] = _round_to_float16(np.int64(tensor[index]))
        is_pass_shown = has_legal_plane > 0 and has_passed[row]
        context = (movers[row] << 17) + (np.int64(progress[row]) << 1) + is_pass_shown
        context += (np.int64(is_chance[row]) << 24) + (np.int64(is_continued[row]) << 25)
        key = np.uint64(context) * _ODD_MULTIPLIER
        for index in range(size):
            key += np.uint64(observation[index]) * hash_keys[index]
        hashes[row] = key
        _fill_values(observation, size, len(observation), np.uint16(0))
        for index in range(first, end if has_legal_plane else first):
            if actions[index] < cells:
                observation[size + actions[index]] = _FLOAT16_ONE
        if is_pass_shown:
            _fill_values(observation, size + cells, size + 2 * cells, _FLOAT16_ONE)
        if is_chance[row]:
            _fill_values(observation, seats_start - 3 * cells, seats_start - 2 * cells, _FLOAT16_ONE)
        if is_continued[row]:
            _fill_values(observation, seats_start - 2 * cells, seats_start - cells, _FLOAT16_ONE)
        _fill_values(observation, seats_start - cells, seats_start, progress[row])
        mover_start = seats_start + movers[row] * cells
        _fill_values(observation, mover_start, mover_start + cells, _FLOAT16_ONE)
    return tensor_count


def _fill_values(values: Float16Bits, start: int, end: int, value: Any) -> None:
    # An unsigned index needs no test for a negative value, which would prevent vector instructions.
    for index in range(np.uint64(start), np.uint64(end)):
        values[index] = value


def _round_to_float16(bits: Any) -> Any:
    """Convert the bits of a float32 to those of the nearest float16, with ties to even."""
    sign, magnitude = (bits >> 16) & 0x8000, bits & 0x7FFFFFFF
    if magnitude >= 0x47800000:
        return sign | (0x7E00 if magnitude > 0x7F800000 else 0x7C00)  # NaN or infinity.
    if magnitude >= 0x38800000:
        significand, shift = magnitude - 0x38000000, 13
    else:  # The result is subnormal.
        significand, shift = (magnitude & 0x7FFFFF) | 0x800000, min(126 - (magnitude >> 23), 25)
    return sign | (significand + (1 << (shift - 1)) - 1 + ((significand >> shift) & 1)) >> shift

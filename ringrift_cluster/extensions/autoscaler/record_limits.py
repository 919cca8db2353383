"""Keeps the `rentals` setting within the size limit of a setting."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection

from msgspec.structs import replace

from statemachine.commands.cluster import MAX_SETTING_CHARS
from statemachine.settings import Rentals
from statemachine.settings import codec as settings_codec
from statemachine.settings.autoscaling import MachineTypeRecord

#: Every change sends the whole setting to every node, so few records of departed machines are kept even if more fit.
#: The number is at least twice `max_nodes`, because a faulty listing makes the whole fleet seem to have left.
MIN_DEPARTED_RECORDS = 100


def drop_excess_records(rentals: Rentals, inventory: Collection[str], max_nodes: int = 0) -> Rentals:
    """Drop the oldest records of departed machines, and then of machine types, until the setting fits.

    The budgets need neither: the cost of a departed machine is in `cent_ms`. A machine that reappears without a record
    is billed and reported as unknown, and a type without a record is tested again. The records of existing machines are
    never dropped, so the result can still be too large.
    """
    departed = [name for name, rental in rentals.machines.items() if rental.gone and name not in inventory]
    departed.sort(key=lambda name: rentals.machines[name].billed_ms)
    machine_types = sorted(rentals.types, key=lambda name: _find_latest_launch_ms(rentals.types[name]))

    def drop_oldest(count: int) -> Rentals:
        dropped_machines, dropped_types = set(departed[:count]), set(machine_types[: max(count - len(departed), 0)])
        return replace(
            rentals,
            machines={name: rental for name, rental in rentals.machines.items() if name not in dropped_machines},
            types={name: record for name, record in rentals.types.items() if name not in dropped_types},
        )

    def fits_after_dropping(count: int) -> bool:
        return len(settings_codec.encode(drop_oldest(count)).encode()) <= MAX_SETTING_CHARS

    drop_count = max(len(departed) - max(MIN_DEPARTED_RECORDS, 2 * max_nodes), 0)
    if not fits_after_dropping(drop_count):
        all_count = len(departed) + len(machine_types)
        if not fits_after_dropping(all_count):
            return drop_oldest(drop_count)
        drop_count = bisect_left(range(all_count), True, lo=drop_count, key=fits_after_dropping)
    return drop_oldest(drop_count)


def _find_latest_launch_ms(record: MachineTypeRecord) -> int:
    launch_times = [report.launched_ms for report in record.reports]
    launch_times += [failure.launched_ms for failure in record.failures]
    return max(launch_times, default=record.ignored_before_ms)

"""The cluster configuration (the list of voters) in the Raft log.

The latest configuration is in effect, whether it comes from the snapshot or from a later entry, and even if that entry
has not been applied. A configuration entry has its own type byte and contains the whole voter list as one command, so
truncating the entry restores the previous configuration. Consecutive configurations differ by at most one voter, so
their majorities always overlap.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from statemachine.commands.cluster import ConfigureVoters
from statemachine.entries import decode_entry
from statemachine.replica import VoterConfiguration
from statemachine.state import State
from statemachine.types import VoterInfo


def get_voter_configuration_from_state(state: State) -> VoterConfiguration:
    """Return the configuration that has been applied to the state."""
    voter_list = state.voters
    return VoterConfiguration(voter_list.index, voter_list.voters, voter_list.request)


def decode_configuration(index: int, data: bytes) -> VoterConfiguration:
    """Decode a configuration entry without its type byte. Raises ValueError if the data is not a configuration."""
    try:
        commands = decode_entry(data).commands
    except msgspec.MsgspecError as error:
        raise ValueError(f"entry {index} cannot be decoded as a voter configuration: {error}") from error
    if len(commands) != 1 or not isinstance(commands[0], ConfigureVoters):
        raise ValueError(f"entry {index} does not contain exactly one voter configuration")
    return VoterConfiguration(index, commands[0].voters, commands[0].request)


class ConfigurationHistory:
    """The configurations of one journal, oldest first. The journal reports every change to its entries."""

    def __init__(self) -> None:
        self._initial = VoterConfiguration(0, ())
        self._configurations: list[VoterConfiguration] = [self._initial]
        #: Called when a different configuration takes effect.
        self.on_change: Callable[[], None] = lambda: None

    @property
    def effective_configuration(self) -> VoterConfiguration:
        """The configuration in effect: the latest one in the log, whether or not it is committed."""
        return self._configurations[-1]

    def list_last_committed_and_newer(self, commit: int) -> list[VoterConfiguration]:
        """Return the last committed configuration and all later ones."""
        configurations = self._configurations
        if configurations[-1].index <= commit:
            return configurations[-1:]
        first = max((position for position, c in enumerate(configurations) if c.index <= commit), default=0)
        return configurations[first:]

    def set_base_configuration(self, initial_voters: tuple[VoterInfo, ...], base: VoterConfiguration) -> None:
        """Start from the snapshot's configuration, or from the initial voter list if the snapshot has none."""
        previous = self.effective_configuration
        self._initial = VoterConfiguration(0, initial_voters)
        base = base if base.index else self._initial
        self._configurations = [base, *(c for c in self._configurations if c.index > base.index)]
        self._notify_if_changed(previous)

    def reset_to_snapshot(self, base: VoterConfiguration) -> None:
        """Reset the configurations after a snapshot has replaced the whole log."""
        previous = self.effective_configuration
        self._configurations = [base if base.index else self._initial]
        self._notify_if_changed(previous)

    def add_configuration_entry(self, index: int, data: bytes) -> None:
        """Record an appended configuration entry. Raises ValueError if the entry cannot be decoded."""
        previous = self.effective_configuration
        self._configurations.append(decode_configuration(index, data))
        self._notify_if_changed(previous)

    def discard_from_index(self, index: int) -> None:
        """Discard the configurations at or above `index` after the log was truncated."""
        previous = self.effective_configuration
        self._configurations = [c for c in self._configurations if c.index < index]
        self._notify_if_changed(previous)

    def discard_before_index(self, first: int) -> None:
        """Discard the configurations below `first` after log compaction, except for the latest of them."""
        self._configurations = self.list_last_committed_and_newer(first - 1)

    def _notify_if_changed(self, previous: VoterConfiguration) -> None:
        if self.effective_configuration != previous:
            self.on_change()

"""Raft log entries. Each entry has a timestamp and a batch of commands that are applied together."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec
from msgspec import Raw, Struct

from statemachine.commands import Command, build_command_decoder, decode_msgpack_or_raise, encode_command

#: Size at which no more commands are batched into an entry.
MAX_ENTRY_BYTES = 512 * 1024
ENTRY_FORMAT = 1


class Entry(Struct, frozen=True, array_like=True):
    """A decoded entry. `elapsed_ms` is the time since the leader's first entry of the term."""

    format: int
    clock_term: int
    elapsed_ms: int
    commands: list[Command]


class _EntryWithEncodedCommands(Struct, frozen=True, array_like=True):
    format: int
    clock_term: int
    elapsed_ms: int
    commands: list[Raw]


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Entry)
# A replica builds this decoder before it starts threads, which could otherwise see a half-built one.
build_command_decoder()


def encode_entry(clock_term: int, elapsed_ms: int, commands: Sequence[bytes]) -> bytes:
    """Combine a timestamp and encoded commands into one entry, without encoding the commands again."""
    return _encoder.encode(_EntryWithEncodedCommands(ENTRY_FORMAT, clock_term, elapsed_ms, [Raw(c) for c in commands]))


def replace_commands(entry: bytes, commands: Mapping[int, Command]) -> bytes:
    """Return an encoded entry with other commands at these positions."""
    if not commands:
        return entry
    decoded = msgspec.msgpack.decode(entry, type=_EntryWithEncodedCommands)
    for position, command in commands.items():
        decoded.commands[position] = Raw(encode_command(command))
    return _encoder.encode(decoded)


def decode_entry(entry: bytes) -> Entry:
    """Decode an entry; raises msgspec.MsgspecError when it cannot be read."""
    return decode_msgpack_or_raise(_decoder, entry)

"""The base class and size limit of commands."""

from __future__ import annotations

from msgspec import Struct

#: Maximum size of an encoded command. Larger commands are rejected before they reach the log.
MAX_COMMAND_BYTES = 256 * 1024


class Base(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, tag_field="kind", gc=False):
    """Base of all commands."""

"""The base classes and size limit of commands."""

from __future__ import annotations

from types import MemberDescriptorType
from typing import ClassVar

from msgspec import Struct

from statemachine.types import Scope

#: Maximum size of an encoded command. Larger commands are rejected before they reach the log.
MAX_COMMAND_BYTES = 256 * 1024


class CommandStruct(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, tag_field="kind", gc=False):
    """The wire format of commands and of their wrappers, such as `IdempotentCommand`."""


class BaseCommand(CommandStruct, frozen=True):
    """The base class of all commands except the wrappers.

    Every subclass assigns both class variables. They are not inherited, because a new version of a command would
    otherwise get the feature level and the permissions of the old version unnoticed.
    """

    #: The feature level that the cluster needs before the command may be appended to the log. Use the rule in
    #: `statemachine.feature_levels` that the command belongs to.
    required_level: ClassVar[int]
    #: The scope that a token needs to propose the command.
    required_scope: ClassVar[Scope]

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in BaseCommand.__annotations__:
            if name not in cls.__dict__:
                raise TypeError(f"the command {cls.__name__} does not declare {name}; assign it in the class body")
            if isinstance(cls.__dict__[name], MemberDescriptorType):
                raise TypeError(
                    f"the command {cls.__name__} declares {name} as a field of the wire format; "
                    "remove the type annotation, or give the field another name"
                )

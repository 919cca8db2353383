"""Refuses requests that contain the reference to a secret value instead of the value."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.protocol.problems import Problem
from statemachine import secret_values
from statemachine.errors import Code
from statemachine.types import Scope


def refuse_references(subject: str, texts: Iterable[str]) -> None:
    """Raise Problem for a reference, which can come from another cluster or stand for a value that has been deleted."""
    for text in filter(secret_values.parse_reference, texts):
        raise Problem(
            Code.INVALID,
            f"{subject} contains {text!r}, which stands for a hidden value; give the value itself, which a token with "
            f"scope {Scope.ADMIN} can read from a voter",
        )

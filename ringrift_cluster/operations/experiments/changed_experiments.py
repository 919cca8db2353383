"""Tells the sender of a command which undecided experiments the command has changed."""

from __future__ import annotations

from ringrift_cluster.protocol.base import Outcome


def list_experiment_warnings(outcome: Outcome) -> list[str]:
    return [
        f"the experiment {name} gets no verdict, because only one of its sides has been changed"
        if is_spoiled
        else f"this changes the experiment {name}, whose result will say so"
        for name, is_spoiled in outcome.result.get("experiments", {}).items()
    ]

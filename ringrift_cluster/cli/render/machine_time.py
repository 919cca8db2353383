"""Formats how machines spend their time."""

from __future__ import annotations

from msgspec.structs import asdict

from ringrift_cluster.protocol.machine_time import MachineTimeAccounts
from ringrift_cluster.protocol.overview import MachineTimeShares


def format_machine_time(shares: MachineTimeShares | None) -> str:
    if shares is None:
        return ""
    return (
        f"self-play {shares.selfplay} %, training {shares.training} %, matches {shares.matches} %, "
        f"start-up {shares.startup} %"
    )


def format_accounts(accounts: MachineTimeAccounts | None) -> str:
    """List the programs, and the other accounts that have at least half a percent of the time."""
    shares = asdict(accounts) if accounts is not None else {}
    shown = {name: round(share) for name, share in shares.items() if round(share) or name == "programs"}
    text = ", ".join(f"{name.replace('_', ' ')} {share} %" for name, share in shown.items())
    return text and f"{text} (last 10 min)"

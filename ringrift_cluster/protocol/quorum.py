"""Decides from the list of voters whether the cluster keeps its quorum if a voter stops or restarts."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from ringrift_cluster.protocol.voters import VoterList

#: The state of a voter that has all committed entries.
UP_TO_DATE_STATE = "voter"
#: The role of a node that is still being added, and does not count toward the quorum yet.
JOINING_ROLE = "-"
#: How long a restart or a stop waits for the other voters to be up to date.
QUORUM_WAIT_S = 10.0
POLL_INTERVAL_S = 0.25


def explain_why_stop_is_unsafe(nodes: Collection[str], states: Mapping[str, str]) -> str:
    """Return why the cluster cannot do without `nodes`, or an empty string. `states` has the state of every voter."""
    others = {name: state for name, state in states.items() if name not in nodes}
    lagging = [name for name, state in others.items() if state != UP_TO_DATE_STATE]
    remaining_count, majority = len(others) - len(lagging), len(states) // 2 + 1
    if remaining_count >= majority:
        return ""
    cause = f" (not up to date: {', '.join(lagging)})" if lagging else ""
    return f"only {remaining_count} of {len(states)} voters would remain{cause}, and the quorum is {majority}"


def explain_why_restart_is_unsafe(voter: str, states: Mapping[str, str]) -> str:
    """Return why a voter must not be restarted now, or an empty string.

    With only one or two voters, every restart interrupts the quorum. The restart is then allowed if every other voter
    is up to date, and writes wait until the restart has finished.
    """
    if len(states) <= 2 and all(state == UP_TO_DATE_STATE for name, state in states.items() if name != voter):
        return ""
    return explain_why_stop_is_unsafe([voter], states)


def list_voter_states(voters: VoterList) -> dict[str, str]:
    """Return the state of each voter that counts toward the quorum."""
    return {row.node_id: row.state for row in voters.voters if row.role != JOINING_ROLE}


def list_confirmed_voter_states(voters: VoterList, checked_for_s: float) -> dict[str, str]:
    """Return the states of `list_voter_states`, but an empty state for a voter that was silent throughout a check.

    The leader notices a failure only after a timeout, so a voter that has just stopped still appears up to date.
    """
    unconfirmed = {row.node_id for row in voters.voters if row.silent_ms > checked_for_s * 1000}
    return {name: "" if name in unconfirmed else state for name, state in list_voter_states(voters).items()}

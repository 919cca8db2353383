"""Classifies the reasons for which Slurm keeps a job pending.

An unknown reason is an ordinary wait, because a cancelled pilot loses its place in the queue.
"""

from __future__ import annotations

import re

#: Slurm has given up on the job, and nobody intended that. A new job may start.
_FAILURES = re.compile(
    r".*failed requeued held|JobHoldMaxRequeue|ReservationDeleted|DependencyNeverSatisfied|RESV DEL HOLD"
)
#: The job's own request can never be granted in its partition, whatever other jobs do.
_IMPOSSIBLE_REQUESTS = re.compile(
    r"PartitionTimeLimit|PartitionConfig|BadConstraints|MaxMemPerLimit|InvalidQOS|(QOS|Account)NotAllowed"
    r"|(QOS|Assoc)Max\w+Per(Job|Node)(Limit)?|QOSMin\w+"
)
#: A person or a site's policy has held the job. Replacing it would circumvent that decision.
_HOLDS = re.compile(r"JobHeld(User|Admin)|job requeued in held state|REQUEUE HOLD|SPECIAL EXIT", re.IGNORECASE)
#: The job may need an administrator, but may also start without one: allowances are renewed, PartitionNodeLimit can
#: mean that nodes are down, and InvalidAccount that the accounting database is.
_DOUBTFUL_WAITS = re.compile(
    r"InvalidAccount|Partition(Inactive|NodeLimit)|(QOS|Assoc)Grp(Wall|\w+(?<!Run)Minutes)(Limit)?"
)


def classify_pending_job(state: str, reason: str, partitions: str) -> str:
    """Return `failed` for a job to cancel, `held` for a job to report, or an empty string for an ordinary wait."""
    # Some versions of Slurm print underscores instead of spaces.
    descriptions = [text.replace("_", " ") for text in (reason, state)]
    if any(map(_FAILURES.fullmatch, descriptions)):
        return "failed"
    if any(map(_HOLDS.fullmatch, descriptions)):
        return "held"
    # With several partitions, the reason describes only one of them.
    if "," in partitions:
        return ""
    if _IMPOSSIBLE_REQUESTS.fullmatch(reason):
        return "failed"
    return "held" if _DOUBTFUL_WAITS.fullmatch(reason) else ""

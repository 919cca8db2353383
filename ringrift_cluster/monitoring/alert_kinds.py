"""The kinds of alerts that `status`, the dashboard and the webhook report."""

from collections.abc import Mapping

#: The condition that raises each kind of alert.
ALERT_KINDS: Mapping[str, str] = {
    "stalled": "Items of a work type have waited for `timing.alarm_after_ms`, and none is running.",
    "starved": "A config's work has waited for a long time while other configs run work of that type.",
    "queue_growing": "The number of pending work items keeps growing.",
    "dead_letters": "Work items have failed permanently.",
    "no_template": "A pipeline stage names a job template that does not exist.",
    "no_program": "No node has, or can build, the program of a job template.",
    "not_ready": "Reachable nodes do not accept jobs, for example because of low disk space.",
    "jobs_not_starting": "Jobs repeatedly fail to start on nodes that send heartbeats.",
    "disk_filling": "A node's disk will be full within hours at the current rate.",
    "memory_filling": "A node's memory will be exhausted within hours at the current rate.",
    "idle_gpus": "Running jobs have left their GPUs idle for `timing.gpu_idle_ms`.",
    "deviating_nodes": "The match results of some nodes are statistical outliers.",
    "differing_audits": "An evaluation gave a different result when it was repeated on another node.",
    "unserved_champion": "No reachable node has the file of a champion.",
    "under_replicated_models": "Models have fewer copies than configured, although more copies are possible.",
    "last_copies": "A node that is leaving has the last copy of files that could not be copied.",
    "orphaned_files": "Nodes or buckets hold files of another cluster.",
    "training_state_unavailable": "Training is blocked: its newest saved state is unreachable, lost or orphaned.",
    "failing_selfplay": "The self-play jobs of a config keep failing.",
    "failed_tests": "Candidate models have no gating decision because their evaluations failed.",
    "rolled_back": "A new champion lost to its predecessor, which was restored.",
    "strength_falling": "A champion's rating has fallen well below its peak of the last 24 hours.",
    "regression": "A champion that was promoted without a gating match is clearly weaker than an earlier champion.",
    "not_learning": "The models of a config no longer improve.",
    "worse_than_guessing": "The models of a config predict worse than a constant prediction.",
    "unknown_machines": "The provider lists machines under this cluster's names that are not in the inventory.",
    "machines_not_ended": "The provider still lists machines whose termination was requested.",
    "machines_without_node": "Rented machines of a type did not join the cluster, so the type is suspended.",
    "unsuitable_machines": "Rented machines of one type did not run the work for which they were rented.",
    "idle_machines": "Paid rented machines have run no job for an hour.",
}

"""Describes events in sentences, with the readable names of their models, jobs and tests."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec.structs import replace

from ringrift_cluster.operations.work.work_names import find_work_name, name_test
from ringrift_cluster.protocol.events import SENTENCE_FIELD, SUBJECT_FIELD
from statemachine.models.names import format_model_name
from statemachine.schema.cluster import Event
from statemachine.schema.work import WorkStatus
from statemachine.state import State

#: `{subject}` is the name of the event's key, and any other placeholder is a detail. A part in brackets is omitted if
#: one of its details is missing, which is common in the events of earlier feature levels.
SENTENCES: Mapping[str, str] = {
    "PeerJoined": "Node {subject} joined[ as a {role}]",
    "PeerLeft": "Node {subject} left[: {reason}]",
    "PeerSuspected": "Node {subject} is not responding",
    "PeerRecovered": "Node {subject} is responding again",
    "PeerDied": "Node {subject} is considered dead",
    "PeerDrained": "Node {subject} was drained[: {reason}]",
    "PeerUndrained": "Node {subject} accepts jobs again[: {reason}]",
    "PeerItemsRepeated": "Items[ of {type}] that failed on node {subject} run again elsewhere[; items: {items}]",
    "PeerAvoided": "Node {subject} is the last choice[ for {type}][, because {peer} has overtaken its late job]",
    "PeerHeld": "Node {subject} was quarantined[: {reason}]",
    "PeerUnheld": "Node {subject} is no longer quarantined[: {reason}]",
    "PeerRemoved": "Node {subject} was removed[: {reason}]",
    "GpuDrained": "GPU[ {gpu}] of {subject} was drained[: {reason}]",
    "GpuUndrained": "GPU[ {gpu}] of {subject} accepts jobs again[: {reason}]",
    "LeaderElected": "Node {subject} became the leader",
    "VoterAdded": "Node {subject} became a voter",
    "VoterRemoved": "Node {subject} is no longer a voter",
    "ClusterPaused": "The cluster was paused[: {reason}]",
    "ClusterResumed": "The cluster was resumed[: {reason}]",
    "ClusterBegunAnew": "The new cluster {subject} was created[ on {voter}][: {why}]",
    "FeatureLevelRaised": "The feature level was raised[ to {level}]",
    "ConfigPaused": "Config {subject} was paused[: {reason}]",
    "ConfigResumed": "Config {subject} was resumed",
    "ConfigLimitChanged": "The[ {limit}] limit of {subject} was changed[ by {by}]",
    "SettingChanged": "Setting {subject} was changed[ by {by}][: {fields}]",
    "SettingRemoved": "Setting {subject} was removed[ by {by}]",
    "ResourceDeleted": "{subject} was deleted[ (models: {models}, files: {files})]",
    "TokenCreated": "Token {subject} was created[ with the scope {scope}]",
    "TokenEnded": "Token {subject} ended[: {reason}]",
    "SyncRequested": "Replication of all artifacts was requested[: {reason}]",
    "OperatorActed": "Operator {subject} ran the command[ {act}][ on {target}]",
    "WorkQueued": "{subject}[ ({config})] was queued",
    "WorkStarted": "{subject}[ ({config})] started[ on {peer}]",
    "WorkClaimed": "{subject}[ ({config})] was assigned[ to {peer}]",
    "WorkReturned": "{subject}[ ({config})] was queued again[: {reason}]",
    "WorkCompleted": "{subject}[ ({config})] completed[ on {peer}][; games: {games}]",
    "WorkFailed": "{subject}[ ({config})] failed permanently[: {reason}]",
    "WorkRetried": "{subject}[ ({config})] was retried[: {reason}]",
    "FailuresDismissed": "The alert about failed work items[ of {config}] was dismissed[: {reason}]",
    "WorkCancelled": "{subject}[ ({config})] was cancelled[: {reason}]",
    "WorkExpired": "{subject}[ ({config})] expired before it started",
    "JobRestarting": "{subject}[ ({config})] is restarting[ on {peer}][: {error}]",
    "JobStopping": "{subject}[ ({config})] is stopping[ on {peer}][: {reason}]",
    "JobReleased": "{subject}[ ({config})] did not start[ on {peer}][: {reason}]",
    "JobFailed": "{subject}[ ({config})] failed[ on {peer}][: {error}]",
    "JobLost": "{subject}[ ({config})] was lost[ on {peer}][: {reason}]",
    "JobReturned": "{subject}[ ({config})] has returned[ on {peer}]",
    "JobAbandoned": "The result of {subject}[ ({config})][ on {peer}] was given up[: {reason}]",
    "UnknownJobEnded": "{subject}[ on {peer}] has ended without a result, because the cluster does not know the job",
    "JobReplaced": "{subject}[ ({config})] is replaced[, because {peer} does not respond]",
    "JobLate": "{subject}[ ({config})] gets a replacement[, because {reason}]",
    "JobReinstated": "{subject}[ ({config})] continues[ on {peer}]",
    "CheckpointSaved": "{subject}[ ({config})] saved a checkpoint[ on {peer}]",
    "CheckpointLost": "{subject}[ ({config})] could not restore its checkpoint[: {error}]",
    "CheckpointFallback": "{subject}[ ({config})] skips a checkpoint from which a job failed[ on {peer}]",
    "CheckpointNotSaved": "{subject}[ ({config})] could not save its checkpoint[: {error}]",
    "ModelTrained": "{subject}[ of {config}] is a new model",
    "ModelPromoted": (
        "{subject} is the new champion[ of {config}][, replacing {previous}][ after {games} games][: {reason}]"
    ),
    "PromotionRolledBack": "{subject} is the champion[ of {config}] again[, replacing {previous}][: {reason}]",
    "ModelKept": "{subject}[ of {config}] is protected from deletion[: {reason}]",
    "ModelReleased": "{subject}[ of {config}] is no longer protected from deletion[: {reason}]",
    "CandidateRejected": "{subject}[ of {config}] was not promoted[: {reason}]",
    "CandidateSkipped": "{subject}[ of {config}] was skipped for a newer model",
    "TrainingCollapsed": "{subject}[ of {config}] collapsed[: {reason}]",
    "CandidateNotTested": "{subject}[ of {config}] could not be tested[: {reason}]",
    "GauntletStarted": "{subject}[ ({config})] started",
    "GauntletResumed": "{subject}[ ({config})] was resumed[ (games: {games})]",
    "GauntletConcluded": "{subject}[ ({config})] ended[: {verdict}][ (games: {games})]",
    "MatchVoided": "Match {subject}[ of {config}] was removed from the ratings[: {reason}]",
    "NodeMatchesVoided": "The matches of node {subject} were removed from the ratings[: {reason}]",
    "PlanStarted": "{subject}[ ({config})] started[ with {players} players]",
    "MatchForfeited": "A match of {subject} was forfeited[ by {player}][: {reason}]",
    "PlanEnded": "{subject} ended[: {status}][, won by {winner}][; {reason}]",
    "NodeExcluded": "{subject}[ ({config})] excluded the games of node[ {peer}][: {reason}]",
    "SelfplayNodeExcluded": "Node {subject} was excluded from self-play[ of {config}][: {reason}]",
    "SelfplayNodeReadmitted": "Node {subject} was readmitted to self-play[ of {config}]",
    "VerdictWithdrawn": "{subject}[ ({config})] withdrew its verdict[: {verdict}]",
    "SearchStarted": "Search {subject} started",
    "SearchGenerationBegun": "Search {subject} started generation[ {generation}][ (best: {best})]",
    "SearchEnded": "Search {subject} ended[: {status}][ (best: {best})][; {reason}]",
    "BranchStarted": "Branch {subject} started[ and changes {changes}]",
    "BranchEnded": "Branch {subject} ended[: {status}][; {reason}]",
    "BranchTakenOver": "Branch {subject} was promoted[ to {config}][: {reason}]",
    "BranchTakenBack": "The promotion of branch {subject} was rolled back[: {reason}]",
    "BranchRestarted": "Branch {subject} was restarted[ from {like}]",
    "NetworkGrowthStarted": "Branch {subject} started to train a larger network[ ({network})]",
    "NetworkGrown": "Config[ {config}] switched to the larger network of {subject}[ ({network})]",
    "PopulationStarted": "Population {subject}[ of {config}] started[ with {members} members]",
    "PopulationRoundEnded": "Population {subject} ended round[ {round}][; {strongest} is the strongest member]",
    "ArtifactRegistered": "The file {subject}[ ({type})] was stored[ on {peer}]",
    "ArtifactDoubted": "The copy of {subject}[ on {holder}] may be damaged or missing",
    "ArtifactForgotten": "The file {subject} was deleted[: {reason}]",
    "EventsLost": "Events[ {from} to {to}] are no longer retained",
}
#: The beginnings of the kinds whose key is a work item or job, a model, or a test.
_WORK_KINDS = ("Work", "Job", "Checkpoint")
_MODEL_KINDS = ("Model", "Promotion", "Candidate", "TrainingCollapsed")
_TEST_KINDS = ("Gauntlet", "Plan", "MatchForfeited", "NodeExcluded", "VerdictWithdrawn")
_PLAYER_FIELDS = ("previous", "player", "winner")
_PART = re.compile(r"\[([^\]]*)\]|([^\[]+)")
_PLACEHOLDER = re.compile(r"\{(\w+)\}")
_DIGEST = re.compile(r"\b[0-9a-f]{64}\b")


def add_sentence(state: State, event: Event) -> Event:
    """Return the event with its sentence and the name of its subject among the details."""
    values = {name: value.partition("\n")[0] for name, value in event.detail.items()}
    if values.get("games") == "0":
        del values["games"]
    if values.get("reason") == WorkStatus.CANCELLED:
        del values["reason"]  # The default reason of a cancellation only repeats the sentence.
    for name in values.keys() & _PLAYER_FIELDS:
        values[name] = _DIGEST.sub(lambda digest: _name_model(state, event, digest[0]), values[name])
    values["subject"] = _name_subject(state, event)
    values = {name: _DIGEST.sub(lambda digest: digest[0][:12], value) for name, value in values.items()}
    template = SENTENCES.get(event.kind, event.kind + " {subject}")
    parts = (optional or fixed for optional, fixed in _PART.findall(template))
    complete_parts = (part for part in parts if all(map(values.get, _PLACEHOLDER.findall(part))))
    sentence = _PLACEHOLDER.sub(lambda placeholder: values[placeholder[1]], "".join(complete_parts))
    return replace(event, detail={**event.detail, SENTENCE_FIELD: sentence, SUBJECT_FIELD: values["subject"]})


def _name_subject(state: State, event: Event) -> str:
    """Return the readable name of the event's key, or the key itself if its row has expired."""
    if event.kind.startswith(_WORK_KINDS) and (work_name := find_work_name(state, event.key)):
        return work_name.name
    if event.kind.startswith(_MODEL_KINDS):
        # A model that a branch has passed to its parent has had another name before.
        generation = event.detail.get("generation")
        return f"g{generation}" if generation else _name_model(state, event, event.key)
    if event.kind.startswith(_TEST_KINDS):
        return name_test(state, event.key)
    return event.key


def _name_model(state: State, event: Event, digest: str) -> str:
    return format_model_name(state, event.detail.get("config", ""), digest)

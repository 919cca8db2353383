"""Names the node that has a config's training files. That node prefetches new games, and the scheduler prefers it."""

from __future__ import annotations

from itertools import islice

from statemachine.schema.peers import Peer
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.project_versions import programs_missing_on_nodes

#: The number of a config's newest models whose training nodes probably still have most of the files.
RECENT_MODELS = 3


def get_work_type_that_reads_games(config: GameConfig) -> str:
    """Return the work type of the first preprocessing step, or else of training."""
    return config.steps[0].name if config.steps else "training"


def could_run_stage_when_idle(state: State, key: str, config: GameConfig, work_type: str, peer: Peer) -> bool:
    if peer.peer in find_excluded_nodes(state, key):
        return False
    stage = config.stages[work_type]
    missing_programs = programs_missing_on_nodes(state, stage.template, key)
    needs = state.resource_needs(stage)
    return find_placement_obstacle(peer, work_type, needs, (), state.limits, missing_programs) is None


def find_previous_node(state: State, key: str, config: GameConfig, work_type: str) -> str | None:
    """Return the node that has most recently run training or a preprocessing step, and can still run that stage."""
    for _, digest in islice(reversed(state.index.models.get(key, ())), RECENT_MODELS):
        peer = state.peers.get(_find_node_of_stage(state, digest, work_type))
        if peer is not None and could_run_stage_when_idle(state, key, config, work_type, peer):
            return peer.peer
    return None


def _find_node_of_stage(state: State, digest: str, work_type: str) -> str:
    """Return the node that ran a stage for a model, or an empty string if that node is unknown."""
    if work_type == "training":
        derivation = state.derivations.get(digest)
        return derivation.node if derivation is not None and derivation.window is not None else ""
    item = state.work.get(f"{state.models[digest].work}-{work_type}")
    job = state.jobs.get(item.job) if item is not None else None
    return job.peer if job is not None else ""

"""The rules of artifact downloads and uploads."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.engines.learner_checks import uses_builtin_trainer
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts.durability import find_nodes_unheard_since_restore
from statemachine.commands.artifacts import AddGames, AddInitialModel, AddModel, QueueGames, RegisterArtifact
from statemachine.errors import Code
from statemachine.queries import ResolvedInput
from statemachine.state import State
from statemachine.types import MAX_COUNT
from statemachine.work import availability


def list_holders_from_before_restore(state: State, digest: str) -> list[str]:
    """Return a file's holders if none has reported its files since a restore. Such nodes still count as alive."""
    holders = state.artifacts[digest].holders if digest in state.artifacts else ()
    return list(holders) if find_nodes_unheard_since_restore(state).issuperset(holders) else []


def is_artifact_available(state: State, digest: str) -> bool:
    return digest in state.artifacts and not availability.lacks_reliable_copy(state, digest)


def explain_missing_copy(digest: str, locations: ResolvedInput, own_node_id: str, *, bring: bool) -> str:
    """Tell a client where to get an artifact that this node does not store."""
    has_other_holder = any(name != own_node_id for name, _ in locations.holders)
    sources = locations.holders if has_other_holder else locations.store_nodes
    addresses = ", ".join(address for name, address in sources if name != own_node_id) or "no live node"
    hint = "; add `?bring=true` to fetch it through this node" if has_other_holder and not bring else ""
    return f"this node has no copy of artifact {digest}; available from: {addresses}{hint}"


class UploadQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    kind: Annotated[
        str,
        Meta(
            max_length=128,
            description="Kind of a new artifact, such as model or games. Not needed for a copy of a known artifact.",
        ),
    ] = ""
    config: Annotated[str, Meta(max_length=64, description="Config that the artifact belongs to, if any.")] = ""
    staged: Annotated[
        bool, Meta(description="Store an output that its job has not reported yet, without registering it.")
    ] = False
    games: Annotated[
        int,
        Meta(ge=0, le=MAX_COUNT, description="For kind `games`: number of games to add to the config as newly played."),
    ] = 0
    name: Annotated[
        str,
        Meta(max_length=256, description="File name of games or of a model. Its extension identifies the format."),
    ] = ""
    initial: Annotated[
        bool, Meta(description="For kind `model`: the model is untrained, so it is `g0` if its config has no model.")
    ] = False


def queues_imported_games(state: State, key: str) -> bool:
    config = state.stored_configs.get(key)
    if config is None or key in state.branches:
        return False
    return uses_builtin_trainer(config, state.template(config.training.stage.template))


def validate_upload_parameters(query: UploadQuery) -> None:
    if query.staged and (query.kind or query.config or query.games):
        raise Problem(
            Code.INVALID, "a staged upload is described by its job's result; omit `kind`, `config` and `games`"
        )
    if query.games and (query.kind != "games" or not query.config):
        raise Problem(Code.INVALID, "the `games` parameter requires `kind=games` and a `config`")
    if query.initial and (query.kind != "model" or not query.config):
        raise Problem(Code.INVALID, "the `initial` parameter requires `kind=model` and a `config`")


def plan_registration(
    digest: str, size: int, node: str, query: UploadQuery, *, is_queued: bool
) -> RegisterArtifact | AddGames | AddModel:
    """Return the command that registers a file that was uploaded to `node`."""
    if query.games:
        return (QueueGames if is_queued else AddGames)(digest, size, query.config, node, query.games, query.name)
    if query.initial:
        return AddInitialModel(digest, size, query.config, node, query.name)
    if query.kind == "model" and query.name:
        return AddModel(digest, size, query.config, node, query.name)
    kind = query.kind or "file"
    return RegisterArtifact(digest=digest, size_bytes=size, artifact_kind=kind, config=query.config, peer=node)

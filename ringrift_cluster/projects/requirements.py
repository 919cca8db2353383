"""Determines the requirements with which a config's stages run, and the nodes that satisfy them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from msgspec import Raw, Struct
from msgspec.structs import replace

from ringrift_cluster.protocol.setting_fields import list_stage_paths
from ringrift_cluster.protocol.wire import decode_response
from statemachine.quantities import GIB
from statemachine.schema.peers import Peer
from statemachine.settings import Limits
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.templates import Template
from statemachine.types import Needs
from statemachine.work.eligibility import find_node_obstacle, find_placement_obstacle, list_schedulable_free_gpus

#: The memory that a fitted reservation leaves for the node process and the operating system.
_SPARE_RAM_BYTES = 2 * GIB


class StageRequirements(Struct, frozen=True):
    """The requirements of one stage of a game config."""

    config: str
    stage: str
    #: The requirements with which the stage runs.
    needs: Needs
    #: The requirements of the stage's job template, which the config may replace.
    declared: Needs


def iter_config_stages(config: GameConfig) -> Iterator[tuple[str, str, Stage]]:
    """Yield the name, the field path in the setting, and the value of each stage that a config runs."""
    paths = list_stage_paths(config)
    for name, stage in config.stages.items():
        yield name, paths[name], stage
    for name, interactive_stage in (("show", config.show), ("play", config.play)):
        if interactive_stage is not None:
            yield name, name, interactive_stage


def read_template_needs(settings: Mapping[str, Raw], name: str) -> Needs:
    """Return the requirements of a job template, or the default ones if it sets none or does not exist."""
    template = settings.get(f"template/{name}")
    return (decode_response(template, Template).needs if template else None) or Needs()


def read_stage_requirements(settings: Mapping[str, Raw], keys: Iterable[str]) -> list[StageRequirements]:
    """Return the requirements of each stage of the given configs. Configs that do not exist are skipped."""
    requirements = []
    for key in keys:
        if f"config/{key}" not in settings:
            continue
        config = decode_response(settings[f"config/{key}"], GameConfig)
        for name, _, stage in iter_config_stages(config):
            declared = read_template_needs(settings, stage.template)
            requirements.append(StageRequirements(key, name, stage.needs or declared, declared))
    return requirements


def list_idle_nodes(peers: Iterable[Peer]) -> list[Peer]:
    """Return the nodes that accept jobs, as they would be if no program other than a desktop used their GPUs."""
    nodes = []
    for peer in peers:
        if find_node_obstacle(peer, "", Needs(cpu_slots=0), (), Limits()) is None:
            gpus = (replace(gpu, foreign_bytes=peer.get_gpu_sharing(gpu.uuid).desktop_bytes) for gpu in peer.facts.gpus)
            nodes.append(replace(peer, facts=replace(peer.facts, gpus=tuple(gpus))))
    return nodes


def fit_training_ram_bytes(peers: Iterable[Peer], needs: Needs, default_bytes: int) -> int:
    """Return the default reservation, or less if that would exclude the nodes that can run a trainer with `needs`."""
    nodes = list_idle_nodes(peers)
    suitable_nodes = [node for node in nodes if not find_placement_obstacle(node, "training", needs, (), Limits())]
    if len(suitable_nodes) < needs.nodes:
        return default_bytes
    node_bytes = sorted(node.facts.ram_bytes for node in suitable_nodes)[-needs.nodes]
    if node_bytes >= default_bytes:
        return default_bytes
    return max((node_bytes - _SPARE_RAM_BYTES) // GIB * GIB, needs.ram_bytes)


def count_concurrent_jobs(peers: Iterable[Peer], work_type: str, needs: Needs) -> int:
    """Return how many jobs with these requirements the nodes have CPU slots or GPUs for, without sharing a GPU."""
    nodes = [
        node for node in list_idle_nodes(peers) if find_placement_obstacle(node, work_type, needs, (), Limits()) is None
    ]
    if needs.gpus:
        return sum(
            len(list_schedulable_free_gpus(node, work_type, needs, (), Limits())) // needs.gpus for node in nodes
        )
    return sum(node.facts.cpu_slots // max(needs.cpu_slots, 1) for node in nodes)

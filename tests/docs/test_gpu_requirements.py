"""Schedules every shipped GPU template and preset on each simulated card, and checks the manual's tables.

The NVML binding, the scanner, the agent, the state machine and the scheduler are real. If a table is out of date, the
failure shows the text to put into the manual.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import yaml

from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from executors.machine import host
from executors.machine.gpu.nvml import NvmlScanner
from executors.machine.host import GIB
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.projects import manifest
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.work import CancelWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Needs
from statemachine.work.eligibility import find_placement_obstacle
from tests.executors import nvml
from tests.executors.agents import OPTIONS, AgentNode
from tests.support.gpu_cards import CARDS, MIB, RTX_4090, Card, ComputeMode, build_nvml_script
from tests.support.memory_cluster import MemoryCluster

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "reference" / "gpu-requirements.md"
RINGRIFT_PAGE = ROOT / "docs" / "reference" / "migrating.md"
SCHEDULED = "yes"
OBSTACLE_LABELS = {"gpu": "no (GPU)", "ram": "no (RAM)"}
#: The memory of popular cards and cloud machines, as it is advertised.
NOMINAL_SIZES_GIB = (8, 12, 16, 24, 32, 40, 48, 64, 80)


@dataclass(frozen=True)
class Requirement:
    """The requirements of one shipped template or stage. `source` says where users get it."""

    source: str
    name: str
    work_type: str
    needs: Needs


def list_ringrift_requirements() -> Iterator[Requirement]:
    for path in sorted(manifest.TEMPLATES.glob("*.json")):
        needs = manifest.load_builtin_template(path.stem).needs or Needs()
        work_type = "training" if path.stem.startswith("train") else "task"
        yield Requirement("RingRift", f"`{path.stem}`", work_type, needs)


def list_stage_requirements(source: str, config: GameConfig, board: str = "") -> Iterator[Requirement]:
    for work_type, stage in config.stages.items():
        name = f"{work_type} of `{board}`" if board and work_type == "training" else work_type
        yield Requirement(source, name, work_type, stage.needs or Needs())


def list_preset_requirements() -> Iterator[Requirement]:
    for profile in settings_profiles.Profile:
        for name, setting in settings_profiles.build_profile_settings(profile).items():
            if isinstance(setting, GameConfig):
                board = name.removeprefix("config/").rpartition("_")[0]
                yield from list_stage_requirements(f"`{profile}` preset", setting, board)
    game = OpenSpielGameProperties("hex", "Hex", players=2, actions=121, position_bytes=2000, plies=100)
    sizes = openspiel_settings.choose_default_hyperparameters(game, gpu=True)
    config = openspiel_settings.build_openspiel_game_config(game, sizes, gpu=True)
    yield from list_stage_requirements("OpenSpiel with `--gpu`", config)


def list_gpu_requirements() -> list[Requirement]:
    requirements = [
        *list_preset_requirements(),
        *list_ringrift_requirements(),
        Requirement("Your project", "a stage with `needs = { gpus = 1 }`", "selfplay", Needs(gpus=1)),
    ]
    return [requirement for requirement in dict.fromkeys(requirements) if requirement.needs.gpus]


async def join_node(directory: Path) -> MemoryCluster:
    """Return a cluster that an agent has joined. The agent has stopped without leaving, so it starts no job."""
    cluster = MemoryCluster()
    cluster.change_setting("template/t", Template(argv=("true",)))
    scanner = NvmlScanner()
    node = AgentNode(cluster, directory, options=replace(OPTIONS, feature_level=SUPPORTED_FEATURE_LEVEL), gpus=scanner)
    await node.wait_until_joined()
    await node.crash()
    scanner.close()
    return cluster


def schedule_requirement(cluster: MemoryCluster, requirement: Requirement) -> str:
    """Queue one work item on the idle cluster, and return the table's cell for the scheduler's decision."""
    work = f"item-{len(cluster.state.work)}"
    cluster.add_work(work, "t", work_type=requirement.work_type, needs=requirement.needs)
    state = cluster.state
    placements = place_work(state)
    cluster.apply_commands(CancelWork(work))
    if placements:
        return SCHEDULED
    obstacle = find_placement_obstacle(state.peers["n1"], requirement.work_type, requirement.needs, (), state.limits)
    assert obstacle is not None
    return OBSTACLE_LABELS[obstacle.code]


Decisions = dict[Requirement, dict[Card, str]]


@pytest.fixture(scope="module")
def decisions(tmp_path_factory: pytest.TempPathFactory) -> Decisions:
    """The scheduler's decision for each requirement on a machine with two cards of each kind."""
    directory = tmp_path_factory.mktemp("cards")
    library = nvml.compile_fake_library(directory)
    cells: Decisions = {requirement: {} for requirement in list_gpu_requirements()}
    with pytest.MonkeyPatch.context() as monkeypatch:
        driver = next(nvml.driver(library, directory, monkeypatch))
        for card in CARDS:
            driver.plays(*build_nvml_script(card, card))
            monkeypatch.setattr(host, "read_usable_memory_bytes", lambda card=card: card.host_ram_mib * MIB)
            cluster = asyncio.run(join_node(tmp_path_factory.mktemp("node")))
            for requirement, row in cells.items():
                row[card] = schedule_requirement(cluster, requirement)
    return cells


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines)


def format_size(size_bytes: int) -> str:
    return f"{size_bytes / GIB:g} GiB" if size_bytes else "not set"


def describe_habits(card: Card) -> str:
    if card.processes:
        return f"Drives a desktop that uses {card.used_mib / 1024:.1f} GiB"
    if card.compute_mode is ComputeMode.EXCLUSIVE_PROCESS:
        return "Exclusive-process compute mode"
    return "The kernel manages its memory" if card.kernel_managed else "Idle"


def assert_page_contains_table(page: Path, table: str) -> None:
    text = page.read_text(encoding="utf-8") + "\n"
    assert f"\n\n{table}\n\n" in text, f"put this table into {page.name}:\n\n{table}"


def test_the_manual_lists_the_simulated_cards() -> None:
    rows = [
        (card.label, f"{card.total_mib:,} MiB", f"{card.host_ram_mib / 1024:.1f} GiB", describe_habits(card))
        for card in CARDS
    ]
    assert_page_contains_table(PAGE, format_table(("Card", "GPU memory", "RAM of its machine", "State"), rows))


def test_the_manual_says_where_each_template_and_preset_is_scheduled(decisions: Decisions) -> None:
    names_by_row: dict[tuple[str, ...], list[str]] = {}
    for requirement, cells in decisions.items():
        needs = requirement.needs
        gpu_memory = format_size(needs.vram_bytes)
        if needs.gpus > 1:
            gpu_memory += f" on {needs.gpus} GPUs"
        row = (requirement.source, gpu_memory, format_size(needs.ram_bytes), *cells.values())
        names_by_row.setdefault(row, []).append(requirement.name)
    header = ("Source", "Template or stage", "GPU memory", "RAM", *(card.label for card in CARDS))
    rows = [(source, ", ".join(names), *cells) for (source, *cells), names in names_by_row.items()]
    assert_page_contains_table(PAGE, format_table(header, [row for row in rows if row[0] != "RingRift"]))
    assert_page_contains_table(RINGRIFT_PAGE, format_table(header, [row for row in rows if row[0] == "RingRift"]))


def test_everything_is_scheduled_on_an_rtx_4090_that_drives_a_desktop(decisions: Decisions) -> None:
    assert {"`train`", "`train-distributed`"} <= {requirement.name for requirement in decisions}
    assert [requirement for requirement, cells in decisions.items() if cells[RTX_4090] != SCHEDULED] == []


def test_no_requirement_is_a_nominal_size_that_hardware_falls_short_of() -> None:
    nominal_sizes = {size * GIB for size in NOMINAL_SIZES_GIB}
    for requirement in list_gpu_requirements():
        assert nominal_sizes.isdisjoint({requirement.needs.vram_bytes, requirement.needs.ram_bytes}), requirement


def test_the_kubernetes_follower_has_the_ram_for_every_requirement() -> None:
    deployment = yaml.safe_load((ROOT / "deploy" / "kubernetes" / "followers.yaml").read_text())
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    limit_bytes = int(container["resources"]["limits"]["memory"].removesuffix("Gi")) * GIB
    assert max(requirement.needs.ram_bytes for requirement in list_gpu_requirements()) < limit_bytes


@pytest.mark.parametrize("name", ["train", "train-distributed", "initial-model"])
def test_ringrift_trains_with_the_batch_size_that_its_reservation_assumes(name: str) -> None:
    # Without this option, the trainer replaces --batch-size on a GPU with a size that can exceed the card's memory.
    assert "--no-auto-tune-batch-size" in manifest.load_builtin_template(name).argv

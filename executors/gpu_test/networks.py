"""The networks that the GPU test can run, each with its game."""

from __future__ import annotations

from dataclasses import dataclass
from importlib import import_module

from executors.engines.extras import advise_on_extra
from executors.engines.learner_parameters import OPENSPIEL_OPTION


@dataclass(frozen=True, slots=True)
class NetworkChoice:
    config: str
    #: OpenSpiel's game string, or empty for a built-in game.
    openspiel: str
    channels: int
    blocks: int
    architecture: int
    lines: str
    #: The optimizer steps with which the CPU trains the model before the test.
    preparation_steps: int
    #: Tells the reader of a report why this network was tested.
    reason: str

    @property
    def description(self) -> str:
        return f"{self.config}, {self.blocks} blocks of {self.channels} channels ({self.reason})"

    @property
    def game_arguments(self) -> list[str]:
        openspiel_arguments = [f"{OPENSPIEL_OPTION}={self.openspiel}"] if self.openspiel else []
        return [f"--config={self.config}", *openspiel_arguments]

    @property
    def init_arguments(self) -> list[str]:
        return [f"--{name}={getattr(self, name)}" for name in ("channels", "blocks", "architecture", "lines")]


#: The learner extension defines these sizes, but the core must not import an extension, so a test compares them.
#: Tic-tac-toe uses every head of the network, and its board is small enough for the CPU to train the model quickly.
OPENSPIEL_NETWORK = NetworkChoice(
    config="tic_tac_toe",
    openspiel="tic_tac_toe",
    channels=96,
    blocks=8,
    architecture=2,
    lines="off",
    preparation_steps=50,
    reason="the default of an OpenSpiel config with --gpu",
)
BUILT_IN_NETWORK = NetworkChoice(
    config="connect4_2p",
    openspiel="",
    channels=32,
    blocks=2,
    architecture=1,
    lines="on",
    preparation_steps=80,
    reason=f"to test the network of OpenSpiel configs, {advise_on_extra('openspiel')}",
)


def choose_network() -> NetworkChoice:
    """Return the network of OpenSpiel configs if the libraries for training it are installed."""
    try:
        import_module("pyspiel")
        import_module("onnx")
    except ModuleNotFoundError:
        return BUILT_IN_NETWORK
    return OPENSPIEL_NETWORK

"""Creates, saves and loads the networks, which map an observation to action logits and a score for each seat."""

from __future__ import annotations

import io
import re
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import cast

import torch
from torch import Tensor, nn
from torch.nn import functional

from executors.storage.durable_files import write_atomically
from executors.workloads import devices
from executors.workloads.contract import WorkloadError
from executors.workloads.evaluator import Network
from executors.workloads.games.base import AnyGame, LineGame
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.nn import modelfile
from executors.workloads.nn.device_network import DeviceNetwork
from executors.workloads.nn.general import GeneralNet
from executors.workloads.nn.layers import (
    Block,
    Convolution,
    ResidualNet,
    mean_max_pool,
    zero_outputs,
)
from executors.workloads.nn.lines import LineTables, stem_shape
from executors.workloads.nn.modelfile import (
    ARCHITECTURE_FORMAT,
    DISCS,
    FORMAT,
    OPENSPIEL_FORMAT,
    POLICY_MAPS,
    NetSpec,
)

#: Maps a float ONNX graph to an int8 graph, or to b"" if there is none.
Quantizer = Callable[[bytes], bytes]

ALIVE = 0.01  # A unit that is active in a smaller fraction of positions is considered dead.
#: The cards with the chips TU116 and TU117. They report the compute capability of the T4, which has tensor cores.
_WITHOUT_TENSOR_CORES = re.compile(r"GTX 16|\bMX[45]50\b|\bT(400|500|550|600|1000|1200|2000)\b")


class LinePlanes(nn.Module):
    """Appends the line features of `LineTables` to the cell-code planes. This module has no trainable parameters."""

    cells: Tensor
    worth: Tensor
    sums: Tensor
    weights: Tensor

    def __init__(self, lines: LineTables) -> None:
        super().__init__()
        for name, value in asdict(lines).items():
            self.register_buffer(name, torch.from_numpy(value), persistent=False)

    def forward(self, planes: Tensor) -> Tensor:
        codes = planes.flatten(2)
        kinds = (self.worth @ codes @ self.cells.T)[:, :, None] == self.sums[:, None]
        line_counts = kinds.flatten(1, 2).to(codes.dtype) @ self.cells
        features = torch.cat([codes, line_counts * self.weights[:, None] * codes[:, :DISCS].sum(1, keepdim=True)], 1)
        return features.view(*features.shape[:2], *planes.shape[2:]).contiguous(memory_format=torch.channels_last)


class Net(ResidualNet):
    """The policy and value network for a drop-k game.

    Each column's logit is computed from the sums and maxima of feature maps over that column, so patterns learned in
    one column apply to all columns.

    Each row has a bias for each seat. When no other moves remain, the row of a threat and the turn order determine
    which player is forced to fill the cell below the threat.
    """

    def __init__(self, game: LineGame, spec: NetSpec) -> None:
        super().__init__()
        self.spec = spec
        self.codes = game.codes
        self.lines = LinePlanes(LineTables.of(game)) if spec.lines else nn.Identity()
        planes, size = stem_shape(game, spec)
        self.stem = Convolution(planes, spec.channels, size)
        if spec.rows:
            self.rows = nn.Parameter(torch.zeros(game.players, spec.channels, game.height, 1))
        self.blocks = nn.Sequential(*(Block(spec.channels, overview=spec.lines) for _ in range(spec.blocks)))
        self.policy_maps = nn.Conv2d(spec.channels, POLICY_MAPS, 1)
        self.policy = nn.Conv1d(2 * POLICY_MAPS, 1, 1)
        self.add_score_head(spec.channels, game.players)
        zero_outputs(self.policy, self.score)

    def forward(self, observation: Tensor) -> tuple[Tensor, Tensor]:
        """Map int8 observations [batch, height, width] to logits [batch, actions] and log scores [batch, players].

        Score 0 belongs to the player to move, score 1 to the next player, and so on. Illegal actions are not masked.
        """
        codes = torch.arange(self.codes, dtype=torch.int8, device=observation.device)
        planes = (observation[..., None] == codes).to(self.score.weight.dtype).permute(0, 3, 1, 2)
        row_bias = self.rows[(observation >= DISCS).sum((1, 2)) % len(self.rows)] if self.spec.rows else None
        features = self.blocks(self.stem(self.lines(planes), row_bias))
        maps = functional.relu(self.policy_maps(features))
        logits = self.policy(torch.cat([maps.sum(2), maps.amax(2)], 1))[:, 0]
        return logits, self.log_scores(features)


def _capture_score_head_inputs(net: ResidualNet, observation: Tensor) -> Tensor:
    """Return the input features of the score head for the given observations."""
    captured: list[Tensor] = []
    handle = net.score_maps.register_forward_hook(lambda layer, inputs, output: captured.append(inputs[0]))
    net(observation)
    handle.remove()
    return captured[0]


def _find_rarely_active_units(active: Tensor) -> Tensor:
    """Return a mask, bool [units], of the units that are almost never active. The input is bool [positions, units]."""
    return active.float().mean(0) < ALIVE


def dead_units(net: ResidualNet, observation: Tensor) -> Tensor:
    """Return a mask, bool [SCORE_HIDDEN], of the score head's hidden units that are dead on these observations."""
    return _find_rarely_active_units(
        net.score_hidden(mean_max_pool(net.score_maps(_capture_score_head_inputs(net, observation)))) > 0
    )


@torch.no_grad()
def revive(net: ResidualNet, observation: Tensor, seed: int) -> None:
    """Reinitialize the units of the score head that are dead on these observations.

    A ReLU unit that is never positive receives no gradient, so further training cannot recover it. The new weights
    activate the unit in half of the positions. Its outgoing weights are set to zero, so the network's outputs do not
    change.
    """
    generator = torch.Generator().manual_seed(seed)
    features = _capture_score_head_inputs(net, observation)
    dead = _find_rarely_active_units((net.score_maps(features) > 0).flatten(2).any(2))
    if bool(dead.any()):
        _reinitialize_units(net.score_maps, features.movedim(1, -1).flatten(0, -2), dead, generator)
        net.score_hidden.weight[:, dead.repeat(2)] = 0
    pooled = mean_max_pool(net.score_maps(features))
    dead = _find_rarely_active_units(net.score_hidden(pooled) > 0)
    if bool(dead.any()):
        _reinitialize_units(net.score_hidden, pooled, dead, generator)
        net.score.weight[:, dead] = 0


def _reinitialize_units(layer: nn.Conv2d | nn.Linear, inputs: Tensor, dead: Tensor, generator: torch.Generator) -> None:
    """Reinitialize a layer's dead units so that each is positive for half of the ``inputs`` [rows, features].

    The weights are as small as those of a new network, because a head that starts with large weights overfits.
    """
    assert layer.bias is not None
    features = inputs.shape[1]
    weight = torch.rand((int(dead.sum()), features), generator=generator).to(inputs.device)
    weight = (2 * weight - 1) / features**0.5
    layer.weight[dead] = weight.view(-1, *layer.weight.shape[1:])
    layer.bias[dead] = -(inputs @ weight.T).median(0).values


def untrained(game: AnyGame, spec: NetSpec, seed: int) -> ResidualNet:
    """Create an untrained network in evaluation mode. A seed always gives the same weights on one build of torch."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        net = Net(game, spec) if isinstance(game, LineGame) else GeneralNet(cast(OpenSpielGame, game), spec)
    return net.eval().to(memory_format=torch.channels_last)


def prepare(threads: int, device: str) -> torch.device:
    """Set up torch for this process and return the device. Raises WorkloadError like `devices.select`."""
    torch.set_num_threads(threads)
    torch.set_flush_denormal(True)
    return torch.device(devices.select(device).kind)


def half_precision(device: torch.device) -> torch.dtype:
    """Return the type for inference: 16 bits, except on a GPU without tensor cores, where float32 is faster."""
    if device.type != "cuda":
        return torch.bfloat16
    capability = torch.cuda.get_device_capability(device)
    if capability >= (8, 0):  # Below that, cuDNN has no bfloat16 convolutions.
        return torch.bfloat16
    has_tensor_cores = capability >= (7, 0) and not _WITHOUT_TENSOR_CORES.search(torch.cuda.get_device_name(device))
    return torch.float16 if has_tensor_cores else torch.float32


def choose_training_precision(device: torch.device) -> torch.dtype:
    """Return the type of a training step's activations. In float16, small gradients would round to zero."""
    return torch.bfloat16 if device.type == "cuda" and half_precision(device) is torch.bfloat16 else torch.float32


def playing(net: ResidualNet, device: torch.device) -> Network:
    """Return an inference function for use by the search, in the precision of `half_precision`."""
    return DeviceNetwork(net, device, half_precision(device))


def encode(net: ResidualNet, steps: int, *, graph: bool = True, quantize: Quantizer | None = None) -> bytes:
    """Serialize a network as a model file. ``steps`` is the number of optimizer steps that it was trained for.

    Without ``graph``, the result omits the ONNX graph, whose bytes can depend on the machine. ``quantize`` derives
    the int8 graph of a network of architecture 2.
    """
    # Use contiguous copies so that equal weights give identical bytes regardless of their memory layout.
    weights = {name: value.detach().cpu().contiguous() for name, value in net.state_dict().items()}
    content = {"format": FORMAT, "spec": net.spec.description(), "steps": steps, "weights": weights}
    if isinstance(net, GeneralNet) and graph:
        graphs = {"graph": net.export()}
        is_first_architecture = net.spec.architecture == 1
        if quantize and not is_first_architecture and (int8_graph := quantize(graphs["graph"])):
            graphs["int8_graph"] = int8_graph
        content["format"] = OPENSPIEL_FORMAT if is_first_architecture else ARCHITECTURE_FORMAT
        content |= {name: torch.frombuffer(bytearray(value), dtype=torch.uint8) for name, value in graphs.items()}
    buffer = io.BytesIO()
    torch.save(content, buffer)
    return buffer.getvalue()


def save(path: Path, net: ResidualNet, steps: int, quantize: Quantizer | None = None) -> None:
    """Write a model file atomically."""
    write_atomically(path, encode(net, steps, quantize=quantize))


def load(path: Path, game: AnyGame) -> tuple[ResidualNet, int]:
    """Load a model file and return the network and the number of optimizer steps that it was trained for.

    Raises WorkloadError if the file is missing, is not a valid model, or belongs to another game.
    """
    model = modelfile.read_for(path, game)
    net = untrained(game, model.spec, 0)
    try:
        net.load_state_dict({name: torch.from_numpy(weight) for name, weight in model.weights.items()})
    except RuntimeError as error:
        raise WorkloadError(f"The weights in the model {path} do not match its declared architecture.") from error
    return net, model.steps

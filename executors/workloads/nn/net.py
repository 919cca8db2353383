"""A small residual network: from an observation to a preference over actions and a score for each seat."""

from __future__ import annotations

import copy
import io
from dataclasses import asdict
from pathlib import Path

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.nn.utils.fusion import fuse_conv_bn_eval

from executors.storage.durable_files import write_atomically
from executors.workloads import devices
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn import modelfile
from executors.workloads.nn.lines import LineTables, stem_shape
from executors.workloads.nn.modelfile import DISCS, FORMAT, POLICY_MAPS, SCORE_HIDDEN, SCORE_MAPS, NetSpec
from executors.workloads.search import Network

ALIVE = 0.01  # the least share of positions that excites a living unit


class Convolution(nn.Module):
    """A convolution that keeps height and width, normalised over the batch."""

    def __init__(self, inputs: int, outputs: int, size: int) -> None:
        super().__init__()
        self.convolution = nn.Conv2d(inputs, outputs, size, padding=size // 2, bias=False)
        self.norm = nn.BatchNorm2d(outputs)

    def forward(self, features: Tensor) -> Tensor:
        normalised: Tensor = self.norm(self.convolution(features))
        return normalised


class LinePlanes(nn.Module):
    """Adds the planes of `LineTables` to those of the codes. It learns nothing."""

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
        through = kinds.flatten(1, 2).float() @ self.cells
        found = torch.cat([codes, through * self.weights[:, None] * codes[:, :DISCS].sum(1, keepdim=True)], 1)
        return found.view(*found.shape[:2], *planes.shape[2:]).contiguous(memory_format=torch.channels_last)


class BoardMeans(nn.Module):
    """What each cell learns from the means of its column and of the board, which convolutions reach only in steps."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.column = nn.Linear(channels, channels, bias=False)
        self.board = nn.Linear(channels, channels, bias=False)

    def forward(self, features: Tensor) -> Tensor:
        columns = features.permute(0, 2, 3, 1).mean(1, keepdim=True)
        found: Tensor = self.column(columns) + self.board(columns.mean(2, keepdim=True))
        return found.permute(0, 3, 1, 2)


class Block(nn.Module):
    """Two 3x3 convolutions beside an identity."""

    def __init__(self, channels: int, *, overview: bool) -> None:
        super().__init__()
        self.first = Convolution(channels, channels, 3)
        self.second = Convolution(channels, channels, 3)
        self.overview = BoardMeans(channels) if overview else None

    def forward(self, features: Tensor) -> Tensor:
        inner: Tensor = self.first(features)
        if self.overview:
            inner = inner + self.overview(features)
        inner = self.second(functional.relu(inner, inplace=True))
        return functional.relu(inner + features, inplace=True)


class Net(nn.Module):
    """The network of one game.

    A column's logit is read from the sums and maxima of some maps over the column, so that what is learnt
    in one column holds in all of them. The scores come from the mean and the maximum of some maps over the
    board: a head that reads every cell by itself learns a few hundred games by heart.

    Every row has a bias for each seat. In which row a threat is, and who began, decides who has to fill the cell below
    it when there is nothing else left to do.
    """

    def __init__(self, game: AnyGame, spec: NetSpec) -> None:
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
        self.score_maps = nn.Conv2d(spec.channels, SCORE_MAPS, 1)
        self.score_hidden = nn.Linear(2 * SCORE_MAPS, SCORE_HIDDEN)
        self.score = nn.Linear(SCORE_HIDDEN, game.players)
        # Untrained it has no opinion rather than an accidental one, which a search would take for knowledge.
        for head in (self.policy, self.score):
            nn.init.zeros_(head.weight)
            assert head.bias is not None
            nn.init.zeros_(head.bias)

    def forward(self, observation: Tensor) -> tuple[Tensor, Tensor]:
        """Int8 [batch, height, width] -> logits [batch, actions] and log scores [batch, players].

        Score 0 is the mover's, score 1 that of the next seat, and so on; illegal actions are not masked.
        """
        codes = torch.arange(self.codes, dtype=torch.int8, device=observation.device)
        planes = (observation[..., None] == codes).to(torch.float32).permute(0, 3, 1, 2)
        features = self.stem(self.lines(planes))
        if self.spec.rows:
            features = features + self.rows[(observation >= DISCS).sum((1, 2)) % len(self.rows)]
        features = self.blocks(functional.relu(features, inplace=True))
        maps = functional.relu(self.policy_maps(features))
        logits = self.policy(torch.cat([maps.sum(2), maps.amax(2)], 1))[:, 0]
        hidden = functional.relu(self.score_hidden(_pooled(self.score_maps(features))))
        return logits, functional.log_softmax(self.score(hidden), 1)

    def kernels(self) -> list[Tensor]:
        """The weights of the convolutions in the blocks. A normalisation follows each."""
        return [layer.convolution.weight for layer in self.blocks.modules() if isinstance(layer, Convolution)]


def _pooled(maps: Tensor) -> Tensor:
    """The mean and the maximum of each rectified map over the board."""
    maps = functional.relu(maps).flatten(2)
    return torch.cat([maps.mean(2), maps.amax(2)], 1)


def _features(net: Net, observation: Tensor) -> Tensor:
    """What the score head sees of these positions."""
    seen: list[Tensor] = []
    handle = net.score_maps.register_forward_hook(lambda layer, inputs, output: seen.append(inputs[0]))
    net(observation)
    handle.remove()
    return seen[0]


def _dead(excited: Tensor) -> Tensor:
    """Bool [units]: excited (bool [positions, units]) by hardly any position."""
    return excited.float().mean(0) < ALIVE


def dead_units(net: Net, observation: Tensor) -> Tensor:
    """Bool [SCORE_HIDDEN]: the hidden units of the score head that these positions leave silent."""
    return _dead(net.score_hidden(_pooled(net.score_maps(_features(net, observation)))) > 0)


@torch.no_grad()
def revive(net: Net, observation: Tensor, seed: int) -> None:
    """Give each unit of the score head that these positions leave silent a new start.

    A rectified unit that is never positive gets no gradient, so it stays dead in every later training. Its new
    weights excite it in half of the positions. Nothing listens to it at first, so the net's answers stay as they are.
    """
    generator = torch.Generator().manual_seed(seed)
    features = _features(net, observation)
    dead = _dead((net.score_maps(features) > 0).flatten(2).any(2))
    if bool(dead.any()):
        _restart(net.score_maps, features.movedim(1, -1).flatten(0, -2), dead, generator)
        net.score_hidden.weight[:, dead.repeat(2)] = 0
    pooled = _pooled(net.score_maps(features))
    dead = _dead(net.score_hidden(pooled) > 0)
    if bool(dead.any()):
        _restart(net.score_hidden, pooled, dead, generator)
        net.score.weight[:, dead] = 0


def _restart(layer: nn.Conv2d | nn.Linear, inputs: Tensor, dead: Tensor, generator: torch.Generator) -> None:
    """New weights for the dead units of a layer, positive for half of the ``inputs`` [rows, features].

    They are as small as those of a new net: a head that begins with strong opinions learns its games by heart.
    """
    assert layer.bias is not None
    features = inputs.shape[1]
    weight = torch.rand((int(dead.sum()), features), generator=generator).to(inputs.device)
    weight = (2 * weight - 1) / features**0.5
    layer.weight[dead] = weight.view(-1, *layer.weight.shape[1:])
    layer.bias[dead] = -(inputs @ weight.T).median(0).values


def untrained(game: AnyGame, spec: NetSpec, seed: int) -> Net:
    """Return the network that this seed gives, ready to play; equal seeds give equal weights on one build of torch."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        net = Net(game, spec)
    return net.eval().to(memory_format=torch.channels_last)  # type: ignore[call-overload, no-any-return]


def prepare(threads: int, device: str) -> torch.device:
    """Set up torch for this process and return the device. Raises WorkloadError like `devices.select`."""
    torch.set_num_threads(threads)
    torch.set_flush_denormal(True)
    return torch.device(devices.select(device).kind)


def half_precision(device: torch.device) -> torch.dtype:
    """Return the 16-bit type for inference. Below compute capability 8, cuDNN has no bfloat16 convolutions."""
    is_old_gpu = device.type == "cuda" and torch.cuda.get_device_capability(device) < (8, 0)
    return torch.float16 if is_old_gpu else torch.bfloat16


def playing(net: Net, device: torch.device) -> Network:
    """The network as a search asks it, on a GPU in half precision."""
    copied = copy.deepcopy(net).eval()
    for part in list(copied.modules()):
        for name, child in part.named_children():
            if isinstance(child, Convolution):
                setattr(part, name, fuse_conv_bn_eval(child.convolution, child.norm))
    copied = copied.to(device, memory_format=torch.channels_last)  # type: ignore[call-overload]
    precision = half_precision(device)

    def answer(observation: Array) -> tuple[Array, Array]:
        with torch.inference_mode(), torch.autocast(device.type, precision):
            logits, log_scores = copied(torch.from_numpy(observation).to(device))
        return logits.float().cpu().numpy(), log_scores.float().exp().cpu().numpy()

    return answer


def encode(net: Net, steps: int) -> bytes:
    """Return the bytes of a model file; ``steps`` is how many optimiser steps its weights have seen."""
    # Contiguous copies: equal weights must give equal bytes, whatever their layout in memory.
    weights = {name: value.detach().cpu().contiguous() for name, value in net.state_dict().items()}
    buffer = io.BytesIO()
    torch.save({"format": FORMAT, "spec": net.spec.description(), "steps": steps, "weights": weights}, buffer)
    return buffer.getvalue()


def save(path: Path, net: Net, steps: int) -> None:
    """Write a model file, whole or not at all."""
    write_atomically(path, encode(net, steps))


def load(path: Path, game: AnyGame) -> tuple[Net, int]:
    """Return the network and the optimiser steps it has seen.

    Raises WorkloadError when the file is missing, is not a model, or belongs to another game.
    """
    model = modelfile.read(path, game.key)
    net = untrained(game, model.spec, 0)
    try:
        net.load_state_dict({name: torch.from_numpy(weight) for name, weight in model.weights.items()})
    except RuntimeError as error:
        raise WorkloadError(f"The weights in the model {path} do not fit its own description.") from error
    return net, model.steps

"""Tiny model files of the built-in programs, whose outputs depend on the position."""

from __future__ import annotations

from pathlib import Path

import torch

from executors.workloads import games
from executors.workloads.nn import net
from executors.workloads.nn.layers import ResidualNet
from executors.workloads.nn.modelfile import NetSpec


def write_random_model(path: Path, config: str, openspiel: str = "", *, lines: bool = False) -> ResidualNet:
    """Write a model with random weights, and return its network. A new network would predict only uniform outputs."""
    game = games.load(config, openspiel)
    network = net.untrained(game, NetSpec.of(game, 8, 1, lines=lines), 0)
    generator = torch.Generator().manual_seed(0)
    with torch.no_grad():
        for parameter in network.parameters():
            parameter += 0.1 * torch.randn(parameter.shape, generator=generator)
    net.save(path, network, 0)
    return network

"""Models and checkpoints move in both directions between the newest torch and each older one that a node may get.

The test installs PyPI's build of each version, and computes on the CPU.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from executors.machine.torch_builds import FALLBACK_RELEASES, TORCH_VERSION, parse_release
from executors.workloads import selfplay
from executors.workloads.contract import StopSignal
from executors.workloads.nn import modelfile
from tests.executors.workloads import programs

VERSIONS = [f"{major}.{minor}" for major, minor in (parse_release(TORCH_VERSION), *FALLBACK_RELEASES)]
pytestmark = [
    pytest.mark.long("test-torch-versions"),
    pytest.mark.parametrize(
        ("writer", "reader"), [pair for pair in itertools.permutations(VERSIONS, 2) if VERSIONS[0] in pair]
    ),
]

#: Runs the built-in trainer. The first argument is the step before which it is stopped.
BUILT_IN_TRAINER = """
from executors.workloads import training
from tests.executors.workloads.test_training import StopAfter
training.main(sys.argv[2:], StopAfter(int(sys.argv[1])))
"""
#: A project's usual checkpoint. The program continues `in.pt`, if it exists, and writes `out.pt` after three steps.
OWN_TRAINER = """
torch.manual_seed(0)
# A bias before the normalization would have no gradient, and Adam would amplify its rounding errors.
convolution = torch.nn.Conv2d(2, 4, 3, bias=False)
net = torch.nn.Sequential(convolution, torch.nn.BatchNorm2d(4), torch.nn.Flatten(), torch.nn.Linear(16, 1))
optimizer = torch.optim.AdamW(net.parameters(), 0.01)
parts = {"net": net, "optimizer": optimizer, "schedule": torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 9)}
if os.path.exists("in.pt"):
    state = torch.load("in.pt")
    torch.set_rng_state(state.pop("random"))
    for name, part in parts.items():
        part.load_state_dict(state[name])
for _ in range(3):
    optimizer.zero_grad()
    (net(torch.randn(8, 2, 4, 4)) - 1).square().mean().backward()
    optimizer.step()
    parts["schedule"].step()
torch.save({"random": torch.get_rng_state(), **{name: part.state_dict() for name, part in parts.items()}}, "out.pt")
print(*net.eval()(torch.ones(1, 2, 4, 4)).flatten().tolist(), *net[3].weight.flatten().tolist())
"""


@pytest.fixture(scope="module")
def installations(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("torch")
    for version in VERSIONS:
        options = ("--quiet", "--python", sys.executable, "--target", str(root / version))
        subprocess.run([sys.executable, "-m", "uv", "pip", "install", *options, f"torch=={version}.*"], check=True)
    return root


def run_with_torch(installation: Path, script: str, *arguments: object, cwd: Path) -> str:
    prologue = f"import os, sys, torch\nassert torch.__version__.startswith({installation.name!r})\n"
    variables = {**os.environ, "PYTHONPATH": f"{installation}{os.pathsep}{Path(__file__).parents[2]}"}
    command = [sys.executable, "-c", prologue + script, *map(str, arguments)]
    return subprocess.check_output(command, cwd=cwd, env=variables, text=True)


def test_the_built_in_trainer_continues_a_model_and_a_checkpoint(
    installations: Path, tmp_path: Path, writer: str, reader: str
) -> None:
    game = ("--config", "connect4_2p")
    selfplay.main([*game, "--games", "20", "--engine", "heuristic", "--job-dir", str(tmp_path)], StopSignal())
    options = (*game, "--data", tmp_path / "out/games-00000.npz", "--batch-size", 32, "--steps", 8, "--device", "cpu")

    def train(version: str, job: str, stop_step: int, *more: object) -> Path:
        arguments = (stop_step, *options, "--job-dir", tmp_path / job, *more)
        run_with_torch(installations / version, BUILT_IN_TRAINER, *arguments, cwd=tmp_path)
        return tmp_path / job / "out/model.pt"

    first_model = train(writer, "first", 100, "--channels", 8, "--blocks", 1)
    train(writer, "second", 5, "--init", first_model)
    second_model = train(reader, "second", 100, "--init", first_model)
    assert programs.progress(tmp_path / "second")[0]["counts"]["steps"] == 5
    assert modelfile.read(second_model).steps == 16


def test_a_projects_checkpoint_gives_the_same_training(
    installations: Path, tmp_path: Path, writer: str, reader: str
) -> None:
    run_with_torch(installations / writer, OWN_TRAINER, cwd=tmp_path)
    (tmp_path / "out.pt").rename(tmp_path / "in.pt")
    outputs = (run_with_torch(installations / version, OWN_TRAINER, cwd=tmp_path) for version in (writer, reader))
    expected, actual = (np.array(output.split(), float) for output in outputs)
    np.testing.assert_allclose(actual, expected, rtol=1e-4)

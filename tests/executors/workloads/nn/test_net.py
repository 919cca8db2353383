from __future__ import annotations

import errno
import os
from pathlib import Path

import numpy as np
import pytest
import torch

from executors.workloads import games, init
from executors.workloads.contract import StopSignal, WorkloadError
from executors.workloads.games.dropk import DropK
from executors.workloads.nn import net
from executors.workloads.nn.modelfile import NetSpec
from tests.executors.workloads.test_search import after, compiled

pytestmark = pytest.mark.system


def small(game: DropK, seed: int = 1) -> net.Net:
    return net.untrained(game, NetSpec(game.key, 8, 1), seed)


@pytest.mark.parametrize("key", ["connect4_2p", "square19_2p", "hex8_3p", "hexagonal_4p"])
def test_a_saved_model_plays_as_before(tmp_path: Path, key: str) -> None:
    game = games.load(key)
    network = small(game)
    net.save(tmp_path / "model.pt", network, 12)
    again, steps = net.load(tmp_path / "model.pt", game)
    observation = torch.from_numpy(game.observe(game.start(3)))
    assert steps == 12
    logits, scores = network(observation)
    assert logits.shape == (3, game.actions)
    assert scores.shape == (3, game.players)
    assert torch.allclose(scores.exp().sum(1), torch.tensor(1.0))
    for mine, theirs in zip((logits, scores), again(observation), strict=True):
        assert torch.equal(mine, theirs)


def test_model_of_release_0_1_stays_readable_by_that_release(tmp_path: Path) -> None:
    game = games.load("connect4_2p")
    path = tmp_path / "model.pt"
    net.save(path, net.untrained(game, NetSpec(game.key, 8, 1, rows=False), 1), 0)
    described = {"config": game.key, "channels": 8, "blocks": 1}
    assert torch.load(path, weights_only=True)["spec"] == described
    again, _ = net.load(path, game)
    assert again.spec == NetSpec(**described, rows=False)
    assert "rows" not in again.state_dict()


@pytest.mark.parametrize(("words", "more"), [([], {}), (["--lines", "on"], {"lines": True})])
def test_only_models_with_line_features_use_the_newer_format(
    tmp_path: Path, words: list[str], more: dict[str, bool]
) -> None:
    assert init.main(["--config", "hex8_3p", "--job-dir", str(tmp_path), *words], StopSignal()) == 0
    path = tmp_path / "out" / "model.pt"
    described = {"config": "hex8_3p", "channels": 32, "blocks": 1, "rows": True, **more}
    assert torch.load(path, weights_only=True)["spec"] == described
    assert net.load(path, games.load("hex8_3p"))[0].spec == NetSpec(**described)


def test_a_seed_fixes_the_bytes_of_the_untrained_model() -> None:
    game = games.load("connect4_2p")
    assert net.encode(small(game, 5), 0) == net.encode(small(game, 5), 0)
    assert net.encode(small(game, 5), 0) != net.encode(small(game, 6), 0)


def test_making_a_net_leaves_the_global_random_state_alone() -> None:
    before = torch.random.get_rng_state()
    small(games.load("connect4_2p"))
    assert torch.equal(before, torch.random.get_rng_state())


def test_files_that_are_not_models_of_the_game_are_reported(tmp_path: Path) -> None:
    game = games.load("connect4_2p")
    path = tmp_path / "model.pt"
    with pytest.raises(WorkloadError, match=f"{path}.*{os.strerror(errno.ENOENT)}"):
        net.load(path, game)
    whole = net.encode(small(game), 0)
    torch.save([1, 2], path)
    for content in (path.read_bytes(), b"not a model", whole[: len(whole) // 2]):
        path.write_bytes(content)
        with pytest.raises(WorkloadError, match=str(path)):
            net.load(path, game)
    net.save(path, small(games.load("square8_2p")), 0)
    with pytest.raises(WorkloadError, match="square8_2p") as raised:
        net.load(path, game)
    assert "connect4_2p" in str(raised.value)


@pytest.mark.parametrize(
    ("change", "value"),
    [
        ({"format": 97}, "97"),
        ({"spec": {"config": "connect4_2p"}}, ""),
        ({"spec": {"config": "connect4_2p", "channels": 10**6, "blocks": 1}}, "1000000"),
        ({"spec": {"config": "connect4_2p", "channels": 4, "blocks": 1}}, ""),
        ({"steps": -1}, ""),
        ({"weights": {}}, ""),
    ],
)
def test_a_model_with_a_wrong_description_is_refused(tmp_path: Path, change: dict[str, object], value: str) -> None:
    game = games.load("connect4_2p")
    path = tmp_path / "model.pt"
    net.save(path, small(game), 0)
    content = torch.load(path, weights_only=True)
    torch.save(content, path)
    net.load(path, game)
    torch.save(content | change, path)
    with pytest.raises(WorkloadError, match=str(path)) as raised:
        net.load(path, game)
    assert value in str(raised.value).replace(str(path), "")


def test_a_model_with_a_weight_that_is_no_number_is_refused(tmp_path: Path) -> None:
    game = games.load("connect4_2p")
    network = small(game)
    with torch.no_grad():
        network.score.bias[0] = torch.nan
    net.save(tmp_path / "model.pt", network, 0)
    with pytest.raises(WorkloadError, match=str(tmp_path / "model.pt")):
        net.load(tmp_path / "model.pt", game)


@pytest.mark.parametrize(("rows", "lines"), [(True, True), (True, False), (False, False)])
@pytest.mark.parametrize(
    ("key", "channels"), [("hex8_3p", 8), ("connect4_2p", 8), ("connect4_2p", 130), ("hexagonal_4p", 8)]
)
def test_the_copies_for_playing_agree_with_the_network_they_were_made_from(
    key: str, channels: int, rows: bool, lines: bool
) -> None:
    game = games.load(key)
    network = net.untrained(game, NetSpec(game.key, channels, 1, rows, lines), 1).train()
    state = after(game, *[[n % game.actions, n // 3 % game.actions] for n in range(50)])
    observation = torch.from_numpy(game.observe(state))
    with torch.no_grad():
        for head in (network.policy, network.score):
            head.weight.uniform_(-0.2, 0.2)
        if rows:
            network.rows.uniform_(-1, 1)
        # Move the running statistics away from 0 and 1, so that folding the normalization has an effect.
        for _ in range(5):
            network(observation)
        logits, log_scores = network.eval()(observation)
    for answer, tolerance in ((compiled(network), 1e-4), (net.playing(network, torch.device("cpu")), 0.05)):
        found = answer(observation.numpy())
        assert np.allclose(found[0], logits.numpy(), atol=tolerance)
        assert np.allclose(found[1], log_scores.exp().numpy(), atol=tolerance)


def test_reviving_dead_units_leaves_the_answers_as_they_were() -> None:
    game = games.load("connect4_2p")
    network = small(game)
    generator = torch.Generator().manual_seed(4)
    lines = torch.randint(7, (64, 5), generator=generator).tolist()
    observation = torch.from_numpy(game.observe(after(game, *lines)))
    with torch.no_grad():
        network.score.weight.normal_(generator=generator)
        network.score_maps.bias[:5] = -100
        network.score_hidden.bias[:20] = -100
        before = network(observation)
        assert net.dead_units(network, observation)[:20].all()
        net.revive(network, observation, 1)
        assert not net.dead_units(network, observation).any()
        for mine, theirs in zip(before, network(observation), strict=True):
            assert torch.allclose(mine, theirs, atol=1e-5)


def test_the_onnx_graph_declares_the_type_and_shape_of_its_inputs_and_outputs() -> None:
    game = games.load("hex8_3p")
    session = compiled(small(game)).session
    declared = {value.name: value for value in (*session.get_inputs(), *session.get_outputs())}
    assert {value.type for value in declared.values()} == {"tensor(float)"}
    assert declared["inputs"].shape[1:] == ["batch"]
    assert (declared["logits"].shape, declared["scores"].shape) == (["batch", game.actions], ["batch", game.players])

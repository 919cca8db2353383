"""Games whose strings or declarations would be misread are corrected or refused, also inside wrappers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from executors.game_rules import openspiel_defects, openspiel_rules, openspiel_samples
from executors.game_rules.openspiel_rules import UnsupportedGameError, measure_game_properties
from executors.workloads import games
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_view import OpenSpielView

WRAPPERS = ["{}", "misere(game={})", "zerosum(game=misere(game={}))", "start_at(game={},history=)"]


@pytest.fixture(autouse=True)
def _few_sample_games(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openspiel_samples, "SAMPLE_GAMES", 4)


def play_actions(game: OpenSpielGame, *actions: int) -> OpenSpielState:
    state = game.start(1)
    for action in actions:
        state = game.step(state, np.array([action]))
    return state


def finish_randomly(game: OpenSpielGame, state: OpenSpielState) -> OpenSpielState:
    generator = np.random.default_rng(0)
    while not state.done.all():
        legal = game.legal(state)
        state = game.step(state, (generator.random(legal.shape) + legal).argmax(1))
    return state


@pytest.mark.parametrize(
    ("rules", "value"),
    [
        ("hex(5)", "'5'"),
        ("hex(board_size=3,swap)", "'swap'"),
        ("hex(=3)", "'=3'"),
        ("hex(board_size=5),swap=true", "',swap=true'"),
        ("hex(board_size=5)(swap=true)", "'(swap=true)'"),
        ("hex,board_size=5", "'hex,board_size=5'"),
        ("hex(board_size=5,board_size=3)", "twice"),
        ("hex(board_size=5 swap=true)", "commas"),
        ("hex(board_size=1 1)", "1 1"),
        ("hex(name=go)", "`name`"),
        ("misere(hex(board_size=3))", "game=hex"),
        ("hex(num_rows=3,num_cols=5,swap=true)", "`swap`"),
        ("hex(board_size=3,num_rows=5,plain_obs_tensor=True)", "`plain_obs_tensor`"),
        ("hex(num_rows=1)", "at least 2"),
        ("connect_four(rows=0)", "at least 1"),
        ("y(board_size=-1)", "at least 1"),
        ("nim(pile_sizes=1;-2)", "no legal action"),
        ("quoridor(players=3,board_size=5,wall_count=0)", "3 players"),
        ("quoridor(players=4)", "4 players"),
        ("antichess(fen=8/8/8/3k4/8/8/1K6/8 w - - 0 1)", "`fen`"),
        ("go(handicap=10)", "at most 9"),
        ("backgammon(hyper_backgammon=true)", "`hyper_backgammon`"),
        ("pig(diceoutcomes=0)", "without outcomes"),
        ("cursor_go(board_size=17,handicap=4)", "`handicap`"),
        ("add_noise(game=tic_tac_toe(),epsilon=0.1,seed=1)", "random number"),
        ("cached_tree(game=tic_tac_toe())", "memory"),
        ("start_at(game=hex(board_size=3),history=4;900000)", "'900000'"),
        ("start_at(game=start_at(game=tic_tac_toe(),history=0;1),history=2;1)", "'1'"),
    ],
)
def test_a_game_that_would_be_misread_is_refused(rules: str, value: str, capfd: pytest.CaptureFixture) -> None:
    with pytest.raises(UnsupportedGameError) as error:
        measure_game_properties(rules)
    assert value in str(error.value).replace(rules, "", 1)
    for wrapper in WRAPPERS:
        with pytest.raises(UnsupportedGameError):
            measure_game_properties(wrapper.format(rules))
    assert not capfd.readouterr().err


def test_deep_nesting_is_refused_without_a_recursion_error() -> None:
    assert openspiel_defects.find_defect("misere(game=" * 2000 + "nim" + ")" * 2000)


@pytest.mark.parametrize(
    ("rules", "canonical"),
    [
        (" hex ( swap = true , board_size = 3 , ) ", "hex(board_size=3,swap=True)"),
        ("misere(game=tic_tac_toe)", "misere(game=tic_tac_toe())"),
        ("start_at(game=tic_tac_toe(), history=4; 0)", "start_at(game=tic_tac_toe(),history=4;0)"),
        ("go(board_size=3,komi=-0.5)", "go(board_size=3,komi=-0.5)"),
    ],
)
def test_a_correct_game_is_accepted_without_warnings(rules: str, canonical: str) -> None:
    properties = measure_game_properties(rules)
    assert (properties.rules, properties.warnings) == (canonical, ())


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_the_warning_of_openspiel_is_reported_once(wrapper: str, capfd: pytest.CaptureFixture) -> None:
    (warning,) = measure_game_properties(wrapper.format("quoridor(board_size=3)")).warnings
    assert "known issues" in warning
    assert not capfd.readouterr().err


@pytest.mark.parametrize("rules", ["mnk(m=3,n=3,k=4)", "hex(board_size=9)"])
def test_a_game_without_winners_gets_a_warning(rules: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openspiel_rules, "MAX_PLIES", 10)
    assert len(measure_game_properties(rules).warnings) == 1


class PlanesLastState:
    """A state of an OpenSpiel game with three planes, which come last in its tensor."""

    def __init__(self, state: Any) -> None:
        self._state = state

    def __getattr__(self, name: str) -> object:
        return getattr(self._state, name)

    def child(self, action: int) -> PlanesLastState:
        return PlanesLastState(self._state.child(action))

    def observation_tensor(self, player: int) -> list[float]:
        return np.reshape(self._state.observation_tensor(player), (3, -1)).T.ravel().tolist()


@pytest.mark.parametrize(("rules", "shape"), [("tic_tac_toe", [3, 3, 3]), ("mnk(m=5,n=4,k=3)", [4, 5, 3])])
def test_a_tensor_with_the_planes_last_gets_a_warning(rules: str, shape: list[int]) -> None:
    original = openspiel_rules.load(rules)
    game = SimpleNamespace(
        new_initial_state=lambda: PlanesLastState(original.new_initial_state()),
        observation_tensor_shape=lambda: shape,
        num_distinct_actions=original.num_distinct_actions,
    )
    for candidate, count in ((game, 1), (original, 0)):
        samples = openspiel_samples.play_sample_games(candidate, 100)
        assert len(openspiel_samples.list_sample_warnings(candidate, samples, 100)) == count


def test_a_program_still_loads_a_defective_game_but_warns(capsys: pytest.CaptureFixture) -> None:
    assert games.load("game", "quoridor(board_size=5,players=3)").players == 3
    assert "3 players" in capsys.readouterr().err


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize(
    ("rules", "stored_shape", "board"),
    [
        ("hex(num_rows=3,num_cols=5)", (5, 3), (3, 5, 1)),
        ("hex(board_size=4,num_cols=2)", (2, 4), (4, 2, 1)),
        ("dots_and_boxes(num_rows=1,num_cols=3)", (8, 3), (2, 4, 3)),
        ("gomoku(size=4,dims=3,connect=3)", (8, 8), (16, 4, 1)),
        ("gomoku(size=3,dims=3,connect=3)", (1, 1), (1, 1, 1)),
        ("mnk(m=4,n=2,k=2)", (2, 4), (2, 4, 1)),
    ],
)
def test_the_board_is_corrected_and_the_stored_shape_is_not(
    wrapper: str, rules: str, stored_shape: tuple[int, int], board: tuple[int, int, int]
) -> None:
    game = OpenSpielGame("game", wrapper.format(rules))
    assert game.observe(game.start(1)).shape[2:] == stored_shape
    assert game.board == board


@pytest.mark.parametrize("rules", ["hex(num_rows=3,num_cols=5)", "hex(num_rows=4,num_cols=2)"])
def test_a_rectangular_hex_board_is_drawn_and_named_as_in_openspiel(rules: str) -> None:
    game = OpenSpielGame("game", rules)
    view, start = OpenSpielView(game), game.start(1)
    assert view.move_names(start) == {action: start.states[0].action_to_string(action) for action in start.choices[0]}
    end = finish_randomly(game, start)
    drawing = str(end.states[0]).translate(str.maketrans("xo", "12", " "))
    assert view.position(end).board == tuple(drawing.splitlines())


def test_a_cube_is_not_drawn_as_a_square_and_has_its_reflections() -> None:
    game = OpenSpielGame("game", "gomoku(size=4,dims=3,connect=3)")
    assert OpenSpielView(game).position(game.start(1)).grid == "text"
    assert len(game.symmetries) == 3


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize(
    ("rules", "opening", "declared"),
    [("hex(board_size=3,swap=true)", (1, 9), 9), ("dots_and_boxes(num_rows=3,num_cols=1)", (), 8)],
)
def test_a_game_outlasts_its_declared_length(wrapper: str, rules: str, opening: tuple[int, ...], declared: int) -> None:
    game = OpenSpielGame("game", wrapper.format(rules))
    end = finish_randomly(game, play_actions(game, *opening).take(np.zeros(30, np.int64)))
    assert end.ply.max() > declared
    assert (game.scores(end).max(1) == 1).all()
    # Stored models were trained with this scale of the move number.
    assert game.observe(play_actions(game, 1))[0, -3, 0, 0] == np.float16(1 / declared)


#: Every supported game that has a rectangular board, apart from Hex and dots and boxes, with its rows and columns.
RECTANGLES = [
    ("breakthrough(rows=6,columns=3)", 6, 3),
    ("checkers(rows=8,columns=5)", 8, 5),
    ("clobber(rows=3,columns=5)", 3, 5),
    ("connect_four(rows=4,columns=6)", 4, 6),
    ("mnk(m=5,n=3,k=3)", 3, 5),
]


@pytest.mark.parametrize(("rules", "rows", "columns"), RECTANGLES)
def test_the_other_rectangular_boards_are_declared_correctly(rules: str, rows: int, columns: int) -> None:
    game = OpenSpielGame("game", rules)
    assert game.board == (rows, columns, 1)
    end = finish_randomly(game, game.start(1))
    # The lines of OpenSpiel's drawing have as many empty cells as the rows of one plane.
    drawn = [line.count(".") for line in str(end.states[0]).splitlines()[:rows]]
    cells_by_row = game.observe(end)[0].sum(2).tolist()
    assert drawn in cells_by_row or drawn[::-1] in cells_by_row


@pytest.mark.long("test-openspiel")
@pytest.mark.parametrize("name", openspiel_rules.list_supported_game_names())
def test_every_supported_game_agrees_with_its_declarations(name: str) -> None:
    game = openspiel_rules.load(name)
    samples = openspiel_samples.play_sample_games(game, openspiel_rules.MAX_PLIES)
    assert not openspiel_defects.find_defect(name)
    assert max(samples.lengths) <= game.max_move_number()
    assert samples.fits_planes_first or not samples.fits_planes_last
    assert all(sum(returns) == pytest.approx(0) for returns in samples.returns)

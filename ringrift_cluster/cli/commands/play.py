"""The `games play` command, an interactive game against a model in the terminal."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import click
import msgspec

from executors.engines import positions
from executors.engines.protocol import MAX_MOVE_LENGTH, Turn
from executors.text.plurals import format_names
from ringrift_cluster.cli.commands.train.local_run import LocalRunContext
from ringrift_cluster.cli.core.default_config import OptionalConfig, choose_config_and_model
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client, ClientError, Unavailable
from ringrift_cluster.protocol.games import Played

#: Maximum number of legal moves listed before each prompt.
MAX_LISTED_MOVES = 24
COMMANDS_HELP = "`back` undoes your last move, `hint` shows the model's choice, `new` starts a new game, `quit` exits"


def play_against_model(
    call: LocalRunContext,
    config: OptionalConfig = "",
    model: Annotated[
        str, Argument(help="A generation such as g12, or a digest prefix. Default: the champion.", names="model")
    ] = "",
    player: Annotated[int, Option(help="Your player number. In most games, player 1 moves first.", min=1, max=9)] = 1,
) -> None:
    """Play against a model in the terminal.

    With --json, the complete game is printed when it ends.
    """
    config, model = choose_config_and_model(call.client, config, model)
    game = _InteractiveGame(call.client, config, model, player, quiet=call.as_json)
    try:
        game.play()
    except click.Abort:  # End of input, or Ctrl-C.
        print_text("", err=True)
    call.emit(msgspec.structs.replace(game.latest, positions=tuple(game.history)), lambda _: [])


class _InteractiveGame:
    def __init__(self, client: Client, config: str, model: str, player: int, *, quiet: bool) -> None:
        self._client = client
        self._config = config
        self._model = model
        self._player = player
        self._quiet = quiet
        #: The latest server response, and all positions of the game so far.
        self.latest = self._request_positions([])
        self._model = self.latest.model  # A promotion must not change the opponent.
        self.history: list[Turn] = [*self.latest.positions]

    def play(self) -> None:
        """Play until the game is over or the user quits. Raises Abort on Ctrl-C or end of input."""
        opponent = f"{self.latest.config} {self.latest.name}"
        self._print_lines(f"You are player {self._player} against {opponent}; {COMMANDS_HELP}.")
        printed_response = None
        while True:
            if self.latest is not printed_response:  # A tall board would push a hint or an error off the screen.
                self._print_lines("", *self._format_board())
                printed_response = self.latest
            if self.latest.result:
                self._print_lines(self.latest.result)
                return
            only_move = next(iter(self._legal_moves)) if len(self._legal_moves) == 1 else None
            word = click.prompt("your move", default=only_move, prompt_suffix=": ", err=True).strip()
            if word == "quit" and word not in self._legal_moves:
                return
            self._handle_input(word)

    @property
    def _legal_moves(self) -> dict[str, tuple[tuple[int, int], ...]]:
        return self.latest.positions[-1].moves

    def _find_users_last_move(self) -> int:
        """Return the index of the user's last move, or -1 if there is none."""
        return max((index for index, turn in enumerate(self.history[:-1]) if turn.player == self._player), default=-1)

    def _handle_input(self, entry: str) -> None:
        turn = self.latest.positions[-1]
        # Go has capital letters, and OpenSpiel's names have underscores for spaces.
        spellings = (entry, entry.upper(), entry.lower(), "_".join(entry.split()))
        if move := next((spelling for spelling in spellings if spelling in turn.moves), ""):
            self._play_move(move)
        elif entry == "hint":
            self._print_lines(f"{self.latest.name} would play {turn.choice}")
        elif entry == "new":
            self._return_to_move(0)
        elif entry == "back":
            if (index := self._find_users_last_move()) >= 0:
                self._return_to_move(index)
        elif turn.notation and 0 < len(entry) <= MAX_MOVE_LENGTH:
            try:
                self._play_move(entry)
            except ClientError as error:
                if error.code != "bad_move":
                    raise
                self._print_lines(f"{error}. Commands: {COMMANDS_HELP}")
        else:
            self._print_lines(
                f"{entry!r} is not a legal move; {self._format_legal_moves(len(turn.moves))}. Commands: {COMMANDS_HELP}"
            )

    def _play_move(self, move: str) -> None:
        turn = self.latest.positions[-1]
        self.latest = self._request_positions([*self.latest.moves, move])
        self.history[-1] = msgspec.structs.replace(turn, move=turn.moves.get(move, ()), text=move)
        self.history += self.latest.positions

    def _return_to_move(self, index: int) -> None:
        self.latest = self._request_positions(self.latest.moves[:index])
        self.history = [*self.history[:index], *self.latest.positions]

    def _request_positions(self, moves: list[str]) -> Played:
        while True:
            try:
                return self._client.play(self._config, moves, model=self._model, player=self._player)
            except Unavailable as error:
                if error.code != "saturated":
                    raise
                # The model needs longer than the client's retry period, so send the request again.

    def _format_board(self) -> Iterable[str]:
        position = self.latest.positions[-1]
        if len(self.history) > 1:
            replies = self.history[self._find_users_last_move() + 1 : -1]
            for turn in replies or self.history[-2:-1]:
                yield positions.describe_move(msgspec.structs.replace(turn, text=turn.text or turn.choice))
            position = msgspec.structs.replace(position, move=self.history[-2].move[-1:])
        yield from positions.render_board_text(position, self.history[0].appearance)
        if position.value and position.moves:
            yield "expected score: " + ", ".join(f"player {n} {score:.0%}" for n, score in enumerate(position.value, 1))
        if position.moves:
            yield self._format_legal_moves(MAX_LISTED_MOVES)

    def _format_legal_moves(self, limit: int) -> str:
        separator = ", " if any(" " in move for move in self._legal_moves) else " "
        return f"legal moves: {format_names([*self._legal_moves], limit, separator=separator)}"

    def _print_lines(self, *lines: str) -> None:
        for line in lines:
            print_text(line, err=self._quiet)

"""`ringrift-node games play`: a game against a model in a terminal."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import click
import msgspec

from executors.engines import positions
from executors.engines.protocol import Turn
from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import CliCall, Config
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client, Unavailable
from ringrift_cluster.protocol.games import Played

#: moves that are named before each one
SHOWN_MOVES = 24
WORDS = "`back` takes your last move back, `hint` says what the model would play, `new` begins again, `quit` ends"


def play(
    call: CliCall,
    config: Config,
    model: Annotated[str, Argument(help="Champion, g12, or the first digits of a sha256.", names="model")] = "champion",
    player: Annotated[int, Option(help="Which player you are; 1 begins.", min=1, max=9)] = 1,
) -> None:
    """Play against a model. With --json the whole game is printed at its end."""
    game = _Game(call.client, config, model, player, quiet=call.as_json)
    try:
        game.play()
    except click.Abort:  # the end of the input, or Ctrl-C
        print_text("", err=True)
    call.emit(msgspec.structs.replace(game.now, positions=tuple(game.seen)), lambda _: [])


class _Game:
    def __init__(self, client: Client, config: str, model: str, player: int, *, quiet: bool) -> None:
        self._client = client
        self._config = config
        self._model = model
        self._player = player
        self._quiet = quiet
        #: the last answer, and all positions up to its last one
        self.now = self._ask([])
        self.seen: list[Turn] = [*self.now.positions]

    def play(self) -> None:
        """Until the game is over, or the person ends it. Raises Abort."""
        self._say(f"You are player {self._player} against {self.now.config} {self.now.name}; {WORDS}.")
        while True:
            self._say("", *self._board())
            if self.now.result:
                self._say(self.now.result)
                return
            word = click.prompt("your move", prompt_suffix=": ", err=True).strip()
            if word == "quit" and word not in self._possible:
                return
            self._do(word)

    @property
    def _possible(self) -> dict[str, tuple[tuple[int, int], ...]]:
        return self.now.positions[-1].moves

    def _do(self, word: str) -> None:
        turn = self.now.positions[-1]
        if word in turn.moves:
            found = self._ask([*self.now.moves, word])
            self.seen[-1] = msgspec.structs.replace(turn, move=turn.moves[word], text=word)
            self.seen += found.positions
            self.now = found
        elif word == "hint":
            self._say(f"{self.now.name} would play {turn.choice}")
        elif word in ("back", "new"):
            own = [at for at, one in enumerate(self.seen[:-1]) if one.player == self._player]
            keep = own[-1] if own and word == "back" else 0
            self.now = self._ask(self.now.moves[:keep])
            self.seen = [*self.seen[:keep], *self.now.positions]
        else:
            self._say(f"{word!r} is not possible; {self._choices(len(turn.moves))}, or: {WORDS}")

    def _ask(self, moves: list[str]) -> Played:
        while True:
            try:
                return self._client.play(self._config, moves, model=self._model, player=self._player)
            except Unavailable as error:
                if error.code != "saturated":
                    raise
                # It thinks for longer than one request is repeated.

    def _board(self) -> Iterable[str]:
        now = self.now.positions[-1]
        if len(self.seen) > 1:
            before = self.seen[-2]
            yield f"player {before.player} played {before.text or 'in [ ]'}"
            now = msgspec.structs.replace(now, move=before.move[-1:])
        yield from positions.as_text(now)
        if now.value and now.moves:
            yield "expected: " + ", ".join(f"{score:.0%} player {n}" for n, score in enumerate(now.value, 1))
        if now.moves:
            yield self._choices(SHOWN_MOVES)

    def _choices(self, most: int) -> str:
        names = [*self._possible]
        more = f" and {len(names) - most} more" if len(names) > most else ""
        return f"possible: {' '.join(names[:most])}{more}"

    def _say(self, *lines: str) -> None:
        for line in lines:
            print_text(line, err=self._quiet)

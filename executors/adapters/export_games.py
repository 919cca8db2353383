"""Export games from a RingRift checkout as training data, using its script `export_replay_dataset.py`.

    export_games.py [--moves choices] [script options]

The script reads only databases, so JSON Lines files (written by `run_gpu_selfplay.py`) are first imported into one.
Files from which no game was imported are printed, and the job template includes their names in the result.

`--moves choices` omits forced no-op moves and skip moves, which make up half of all moves. These moves share a few
policy outputs, so a briefly trained model would otherwise pass whenever it can and lose to a random player.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import re
import runpy
import sqlite3
import subprocess
import sys
from pathlib import Path
from typing import Any

from app.ai import neural_net

#: Type prefixes of forced no-op moves and skip moves.
PASS_MOVE_PREFIXES = ("no_", "skip_")


def import_jsonl_inputs(options: list[str]) -> list[str]:
    """Import all JSON Lines inputs into one database, and return the options with that database in their place."""
    inputs = {option: Path(option.removeprefix("--db=")) for option in options if option.startswith("--db=")}
    jsonl_inputs = {option: path for option, path in inputs.items() if path.open("rb").read(1) == b"{"}
    if not jsonl_inputs:
        return options
    # The working directory is the job's private copy of the checkout.
    games = Path("games.jsonl").absolute()
    with games.open("w") as file:
        for number, path in enumerate(jsonl_inputs.values()):
            for line in path.open():
                record = json.loads(line)
                # Two machines that started in the same second generate the same game IDs, so make the IDs unique.
                json.dump({**record, "game_id": f"{number}-{record.get('game_id')}"}, file)
                file.write("\n")
    database_path = games.with_suffix(".db")
    database_path.unlink(missing_ok=True)  # The file exists if the job was restarted.
    script = "scripts/import_gpu_selfplay_to_db.py"
    subprocess.run([sys.executable, script, "--input", str(games), "--output", str(database_path)], check=True)
    with contextlib.closing(sqlite3.connect(database_path)) as database:
        game_ids = [name for (name,) in database.execute("SELECT DISTINCT game_id FROM game_moves")]
    # The import script prefixes each game ID with gpu_BOARD_.
    imported_indexes = {match[1] for name in game_ids if (match := re.match(r"gpu_[^_]+_(\d+)-", name))}
    skipped = [path.name for number, path in enumerate(jsonl_inputs.values()) if str(number) not in imported_indexes]
    if skipped:
        sys.stdout.write(f"skipped files: {' '.join(skipped)}\n")
        sys.stdout.flush()
    return [*(option for option in options if option not in jsonl_inputs), f"--db={database_path}"]


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("--moves", choices=("all", "choices"), default="all")
    args, script_args = parser.parse_known_args()
    if "--help" in script_args:
        parser.print_help()
    encode = neural_net.encode_move_for_board

    def encode_choice(move: Any, board: Any) -> Any:
        # The script omits moves that have no valid index.
        return neural_net.INVALID_MOVE_INDEX if move.type.value.startswith(PASS_MOVE_PREFIXES) else encode(move, board)

    if args.moves == "choices":
        neural_net.encode_move_for_board = encode_choice
    sys.argv = ["scripts/export_replay_dataset.py", *import_jsonl_inputs(script_args)]
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()

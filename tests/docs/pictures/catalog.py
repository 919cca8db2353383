"""The pictures in docs/images, and the part of the dashboard that each of them shows."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
IMAGES = ROOT / "docs" / "images"
MAX_FILE_BYTES = 150_000
#: The config that trains longest, and that most pictures show.
MAIN_CONFIG = "hex7"
#: The config that has an experiment branch.
BRANCHED_CONFIG = "connect-four"
BRANCH = "low-rate"


@dataclass(frozen=True)
class Screenshot:
    """A view of the dashboard, or one element of it."""

    #: The URL fragment. It can contain the placeholders of `training.find_address_values`.
    address: str
    #: The selector of an element that exists only when the view has its data.
    ready: str
    #: The selector of the only element to capture. Default: the view from its top.
    element: str = ""
    #: The selector of the last element to include in a view. The window's height is the limit.
    last: str = "main"
    width: int = 1180
    height: int = 900
    #: The selectors of elements to click before the capture.
    clicks: tuple[str, ...] = ()
    #: Whether to remove blank space on both sides, for an element that is wider than its drawing.
    trim: bool = False


def _board(config: str) -> Screenshot:
    return Screenshot(f"games/{config}", "#replay .board", element="#replay .board", height=600, trim=True)


#: The screenshots of each picture, which are placed side by side.
PICTURES: dict[str, tuple[Screenshot, ...]] = {
    "elo-and-board": (
        Screenshot(f"config/{MAIN_CONFIG}", "#elo .series", element="#elo", width=680),
        Screenshot(f"games/{MAIN_CONFIG}", "#replay .board", element="#replay .table", width=500, height=600),
    ),
    "overview": (Screenshot("strength", ".recent-game .board", last=".config-card:nth-of-type(3)", height=1250),),
    "strength": (Screenshot(f"config/{MAIN_CONFIG}", "#elo .series", last="#elo"),),
    "selfplay": (Screenshot(f"config/{MAIN_CONFIG}", "#selfplay .series", element="#selfplay", height=1250),),
    "learning-curves": (Screenshot(f"curves?configs={MAIN_CONFIG}", ".curve-charts .series", height=1000),),
    "branches": (Screenshot(f"branches/{BRANCHED_CONFIG}/{BRANCH}", ".runs"),),
    "models": (Screenshot(f"models/{MAIN_CONFIG}", "#model-list tbody tr"),),
    "model": (Screenshot("model/{champion}", "#origin", last="#origin", height=1250),),
    "tests": (Screenshot(f"tests?config={MAIN_CONFIG}", ".test-table tbody tr", height=760),),
    "test": (Screenshot("abtest/{ab_test}", "#llr .series", last="#llr"),),
    "games": (Screenshot(f"games/{MAIN_CONFIG}", "#gallery .board", last="#replay", height=760),),
    "boards": tuple(map(_board, ("hex7", "othello", "go7", "connect-four"))),
    "queue": (Screenshot("queue", "#active-jobs tbody tr", last="#work-items"),),
    "jobs": (Screenshot("jobs", "main tbody tr", height=700),),
    "job": (Screenshot("job/{training_job}", "#losses .series", last="#losses", height=1250),),
    "nodes": (Screenshot("nodes", "main tbody tr"),),
    "cluster": (Screenshot("cluster", "#voters tbody tr"),),
}

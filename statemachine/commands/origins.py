"""The origin of a work item, test or artifact: who created it, and for what purpose."""

from __future__ import annotations

from typing import Annotated

from statemachine.feature_levels import DEVIATING_GAMES
from statemachine.types import Natural, Short, TextEnum, Value
from statemachine.versioned_structs import SinceLevel


class Creator(TextEnum):
    """Who created a row. The node that receives a request derives the creator from the request's token."""

    #: A controller on the leader.
    PIPELINE = "pipeline"
    #: A request with the scope `admin`, or any request to a cluster without tokens.
    ADMIN = "admin"
    #: A request with any other token.
    USER = "user"
    #: The row, or its test, is from before feature level 6.
    UNKNOWN = "unknown"


class Purpose(TextEnum):
    """Why a row was created."""

    #: A request created the work item or test, and only its sender knows why.
    REQUEST = "request"
    #: The file was uploaded.
    IMPORT = "import"
    #: The item repeats the training of a model.
    REPRODUCTION = "reproduction"
    INITIAL = "initial"
    SELFPLAY = "selfplay"
    #: Training, or a stage before or after training.
    TRAINING = "training"
    BASELINE_CHECK = "baseline_check"
    GATING = "gating"
    #: The gating test of a larger network.
    EQUAL_TIME = "equal_time"
    REGRESSION_CHECK = "regression_check"
    RATING = "rating"
    #: A player plays against itself, to measure the seat bias.
    CALIBRATION = "calibration"
    AUDIT = "audit"
    #: The item plays games for a tournament, an A/B test or a requested gating test, and has that test's creator.
    TEST = "test"
    SEARCH = "search"
    #: The tournament that ends a round of population-based training.
    POPULATION_ROUND = "population_round"
    #: The A/B test of new heuristic weights.
    WEIGHTS_TEST = "weights_test"


#: The stages and checks of a config's training loop, which stop while the config is paused.
LOOP_PURPOSES = frozenset(
    {
        *(Purpose.INITIAL, Purpose.SELFPLAY, Purpose.TRAINING, Purpose.BASELINE_CHECK, Purpose.GATING),
        *(Purpose.EQUAL_TIME, Purpose.REGRESSION_CHECK, Purpose.RATING),
    }
)
#: Self-play and matches, whose items are numerous, and whose results are stored in other rows. The results of a
#: calibration exist only in its items.
ROUTINE_PURPOSES = frozenset(
    {Purpose.SELFPLAY, Purpose.GATING, Purpose.EQUAL_TIME, Purpose.REGRESSION_CHECK, Purpose.RATING}
)
#: The stages that produce games or models.
STAGE_PURPOSES = frozenset({Purpose.INITIAL, Purpose.SELFPLAY, Purpose.TRAINING})


class RowOrigin(Value, frozen=True):
    """Who created a work item, test or artifact, and why. An output has the origin of its work item."""

    creator: Creator
    purpose: Purpose
    #: The name that related rows share: the ID of their training item, match, search or population.
    group: Short = ""
    #: The position among the items that repeat or continue each other, from 0.
    number: Natural = 0
    #: The generation of the model that is trained or tested.
    generation: Natural = 0
    #: The name of a stage before or after training.
    stage: Short = ""
    #: The node or external worker that played the games of a file.
    node: Annotated[Short, SinceLevel(DEVIATING_GAMES)] = ""

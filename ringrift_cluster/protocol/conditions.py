"""The API type for the conditions of an A/B test, a tournament or a gating test."""

from __future__ import annotations

from msgspec import Struct

from statemachine.types import Needs


class PlayingConditions(Struct, frozen=True):
    """The conditions under which all games of a test are played. They are fixed when the test starts."""

    #: The name of the job template from which the test's command was copied.
    template: str
    #: The command of the evaluation program, with its placeholders.
    command: list[str]
    #: The environment variables that the template sets.
    env: dict[str, str]
    #: The parameters of the program, such as the time control and the book, including the template's defaults.
    params: dict[str, str]
    #: The names of the parameters that were given for this test only.
    overridden: list[str]
    #: The project whose code plays the games. Empty for a built-in program, or a directory on the nodes.
    project: str
    #: The digest of the code version that contains the referee and the book. Empty if there is no such version, or if
    #: each player is run by its own version.
    version: str
    #: The Git commit of that version, followed by `-dirty` if files were modified. Empty without Git.
    commit: str
    #: The search settings of the models whose names specify none. Empty if the config has no training pipeline.
    harness: str
    #: The resources of each evaluation job.
    needs: Needs

"""`ringrift-node` with shorter values for the delays that no setting changes, so that an outage takes seconds."""

from __future__ import annotations

from functools import partial
from unittest.mock import patch

from executors.agent.options import AgentOptions
from ringrift_cluster.cli.main import main
from tests.support.node_processes import NodeProcess

#: A node deletes a file that the cluster does not list once the file has this age.
MIN_FILE_AGE_S = 5.0


class FastNode(NodeProcess):
    def command(self) -> list[str]:
        python, _, _, *arguments = super().command()
        return [python, "-m", __name__, *arguments]


if __name__ == "__main__":
    options = partial(AgentOptions, blob_min_age_s=MIN_FILE_AGE_S, storage_every_s=0.5)
    with patch("ringrift_cluster.node.agent_setup.AgentOptions", options):
        main()

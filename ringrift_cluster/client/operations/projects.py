"""Operations on projects and the code versions that are distributed to nodes."""

from __future__ import annotations

from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.projects import NewVersion, ProjectList, Selected


class ProjectOperations(OperationGroup):
    @operation
    def projects(self) -> Flow[ProjectList]:
        """List the projects, their code versions, and where each version is in use."""
        return self.session.get("/projects", ProjectList)

    @operation
    def add_version(self, new: NewVersion) -> Flow[Selected]:
        """Register a code version and select it for new jobs. Upload its archive first, with the kind `project`."""
        return self.session.send(new)

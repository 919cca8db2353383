"""The documented API routes, for tests that iterate over them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from ringrift_cluster.api import openapi
from ringrift_cluster.api.app import list_api_routes
from ringrift_cluster.api.routing import ApiRoute
from statemachine.types import Scope
from tests.support.extensions import EXTENSION_PARTS


@dataclass(frozen=True)
class Endpoint:
    route: ApiRoute

    def __str__(self) -> str:
        return f"{self.method} {self.template}"

    @property
    def method(self) -> str:
        (method,) = self.route.methods
        return method

    @property
    def path(self) -> str:
        return self.route.path

    @property
    def template(self) -> str:
        """The path template in the OpenAPI document."""
        return self.route.path_format

    @property
    def scope(self) -> Scope | None:
        """The required token scope, or None if no token is required."""
        return self.route.scope

    @property
    def query(self) -> Any:
        return self.route.query

    @property
    def bodies(self) -> tuple[Any, ...]:
        return self.route.request_body_types

    @property
    def answers(self) -> tuple[Any, ...]:
        return self.route.response_types

    @property
    def example(self) -> Any:
        """The example request body, as plain data."""
        return openapi.build_request_body_example(self.route)

    @property
    def shown(self) -> dict[int, dict[str, Any]]:
        """The documented media types of the response by status code, excluding error responses."""
        return openapi.build_success_media_types_by_status(self.route)

    @property
    def answer(self) -> Any:
        """The example response, as plain data."""
        return next(iter(self.shown.values()))[openapi.JSON]["example"]


ENDPOINTS = [Endpoint(route) for route in list_api_routes(EXTENSION_PARTS) if route.include_in_schema]

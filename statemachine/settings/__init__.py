"""The types of cluster settings and their encoding. The names exported from `cluster` are part of the client API."""

from statemachine.settings.cluster import (
    Artifacts,
    Autoscaling,
    Billing,
    Controller,
    Host,
    Limits,
    Machine,
    Rental,
    Rentals,
    Rented,
    Retention,
    Schedule,
    Span,
    Timing,
)

__all__ = [
    "Artifacts",
    "Autoscaling",
    "Billing",
    "Controller",
    "Host",
    "Limits",
    "Machine",
    "Rental",
    "Rentals",
    "Rented",
    "Retention",
    "Schedule",
    "Span",
    "Timing",
]

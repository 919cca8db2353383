"""Cluster settings: typed values that are stored in the replicated state and changed by a command.

A setting's name is GROUP or GROUP/KEY. Its value is JSON text, which is validated when it is written.

    setting            module         contents
    timing             cluster        liveness, leases, retries
    limits             cluster        limits on the number of rows
    retention          cluster        how long finished rows are retained
    schedule           cluster        each work type's share of the machines
    artifacts          cluster        how files are copied between nodes
    controller/NAME    cluster        whether a controller runs
    billing            cluster        the currency of prices
    config/KEY         game_configs   one game config: its self-play, training and evaluation
    template/NAME      templates      how an agent starts the program of a work item
    project/NAME       projects       the uploaded code versions of a project
    host/NAME          machines       a machine with only an SSH server, and the node that runs jobs on it
    machine/NAME       machines       an inventory entry: a machine's address, hardware and provider
    autoscaling        autoscaling    when the leader rents and terminates machines
    rentals            autoscaling    the cost of rented machines, also outside the inventory; written by the autoscaler

A field that was added after feature level 1 has a default and is annotated with the rule that added it:

    fill_budget: Annotated[bool, SinceLevel(FILL_BUDGET)] = False

A cluster below that level rejects values that contain the field, just as an older release does. The validation rules
and defaults of a released field never change, so a wider range or an additional enum value also needs a new field. The
initial settings of new clusters may change; see `ringrift_cluster.config.settings_profiles`.

A duration or a size is annotated with its unit and range; see `statemachine.quantities`.

The names that this package exports are part of the client API.
"""

from statemachine.settings.autoscaling import Autoscaling, Rental, Rentals
from statemachine.settings.cluster import Artifacts, Billing, Controller, Limits, Retention, Schedule, Span, Timing
from statemachine.settings.machines import Host, Machine, Rented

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

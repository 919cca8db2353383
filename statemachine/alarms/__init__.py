"""What an operator should look at, as functions of the rows.

current          the list of them; a new one is added there
learning         configs that do not learn
failing          items and tests that fail again and again
deviations       nodes whose results do not fit those of others
copies           last copies on leaving nodes, and under-replicated models
rented_machines  machines that nobody knows, do not end, or get no node

Those about work that waits are in `ringrift_cluster/monitoring/late_work.py`, warnings of what the figures of the last
days lead to in `ringrift_cluster/monitoring/trends.py`, and all together in `ringrift_cluster/monitoring/alarms.py`.
"""

from typing import TYPE_CHECKING

from statemachine import old_names

if not TYPE_CHECKING:  # pragma: no branch
    __getattr__ = old_names.names_of(__name__)

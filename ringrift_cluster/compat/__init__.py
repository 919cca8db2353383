"""Backward compatibility with clients and data of the former P2P orchestrator and of earlier releases.

| Legacy interface | Defined in | Handling |
|---|---|---|
| renamed URL paths | `paths.ALIASES` | the current route serves both paths |
| removed URL paths | `paths.REMOVED_PATHS` | HTTP 410 with a message that identifies the replacement |
| job reports that specify a work item instead of a job | `reports` | converted to a report for the item's job |
| names of fields, parameters, counts and events | `names` | mapped to the current names |
| stored names of a setting and of a requirement | `cli_names` | mapped to the names of the CLI |
| environment variables | `variables` | mapped to node settings |
| background loops in `/status` | `loops` | mapped to the loops that replace them |

This package is the lowest layer of the server. Compatibility code that belongs to another layer is outside it:

| Legacy interface | Defined in |
|---|---|
| the root token in a CLI environment variable | `ringrift_cluster/config/shell_fallbacks.py` |
| records, commands and settings of released feature levels | `SinceLevel` in `statemachine/versioned_structs.py` |
| self-play parameters given as top-level fields | `start_selfplay` in `ringrift_cluster/api/routes/work.py` |
| `capabilities` of a claim, `participants` of an SSH tournament | alias fields in `ringrift_cluster/protocol/` |
| gauges whose names end in `_total` | `ringrift_cluster/monitoring/prometheus.py` |
| the hosts file | `ringrift_cluster/fleet/hosts_file.py` |
| `ledger.sqlite` without its newer columns | `executors/agent/state_db.py` |
"""

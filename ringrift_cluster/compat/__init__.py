"""All that exists for programs and data of the former P2P orchestrator and of earlier releases.

| what they know | here | served from |
|---|---|---|
| paths | `paths.ALIASES` | the route of today, under both paths |
| paths that are gone | `paths.GONE` | 410 with a sentence on what replaced them |
| bodies that name a work item instead of a job | `reports` | the report of today, for the item's attempt |
| names of fields, parameters, counts, commands and events | `names` | those of today |
| environment variables | `variables` | the settings of a node |
| background loops in `/status` | `loops` | the loops that do their work today |

Elsewhere, because packages that stand below this one need it, or because it is part of something else:

| what they know | where |
|---|---|
| Python modules | `statemachine/old_names.py` |
| rows, commands and settings of released feature levels | `Since` in `statemachine/feature_levels.py` |
| selfplay whose parameters stand beside its fields | `start_selfplay` in `ringrift_cluster/api/routes/work.py` |
| `capabilities` of a claim, `participants` of a tournament on hosts | second fields in `ringrift_cluster/protocol/` |
| gauges whose names end in `_total` | `ringrift_cluster/api/routes/metrics.py` |
| the root token in a variable for commands | `from_shell` in `ringrift_cluster/config/derived_config.py` |
| files by which a shell completes commands | `answer_former` in `ringrift_cluster/cli/core/completion.py` |
| the file of hosts | `ringrift_cluster/fleet/hosts_file.py` |
| `ledger.sqlite` without its newer columns | `executors/agent/state_db.py` |
"""

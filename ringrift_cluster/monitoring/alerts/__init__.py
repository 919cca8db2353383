"""Alerts for operators. Each module declares its kinds of alerts beside the functions that raise them.

`current` lists the functions that need only the cluster state, and `summary` builds the list that all consumers use.
`trends` and `rating_declines` read the metric history, and `webhook` sends the changes.
"""

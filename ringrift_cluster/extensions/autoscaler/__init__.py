"""Launches and terminates rented machines: scaling policy, instance life cycle, budgets and the provider protocol."""

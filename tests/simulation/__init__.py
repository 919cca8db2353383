"""Simulations in virtual time: consensus, the whole system, and scheduling."""

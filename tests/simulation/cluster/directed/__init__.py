"""Directed scenarios: short scripts that lead the simulation to the situation for which a fix exists."""

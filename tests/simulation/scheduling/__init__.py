"""Simulates a GPU fleet from a description in virtual time, with the real controllers and state machine."""

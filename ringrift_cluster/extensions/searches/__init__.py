"""Tunes the parameters of a program with CMA-ES."""

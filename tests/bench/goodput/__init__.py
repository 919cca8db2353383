"""Simulates the goodput of training on rented machines that are lost without warning."""

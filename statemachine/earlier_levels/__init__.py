"""Infers the facts that rows from earlier feature levels do not store. Today's rules never need to read this package.

Stored logs replay through these functions, and nodes of earlier releases apply the same rules to the same entries.
A function that a transition calls must therefore never change its result.
"""

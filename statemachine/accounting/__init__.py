"""Throughput, machine usage and cost."""

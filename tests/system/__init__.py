"""Tests with real processes: clusters, the dashboard in a browser, and fault injection."""

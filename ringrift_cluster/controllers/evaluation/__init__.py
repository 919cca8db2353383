"""Queues evaluation jobs: gating matches, tournaments, A/B tests, rating matches and audits."""

"""Matches, gating matches (gauntlets), tournaments, A/B tests, SPRT and Elo."""

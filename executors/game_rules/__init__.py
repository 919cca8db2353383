"""Loads and checks the rules of OpenSpiel games and of users' Python games, without importing torch."""

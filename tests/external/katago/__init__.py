"""Runs the KataGo example; see `make katago`."""

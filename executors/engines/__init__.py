"""Engine names, self-play modes, heuristic weights, and the protocols of the `[show]` and `[play]` commands."""

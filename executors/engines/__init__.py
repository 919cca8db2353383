"""Engine names, modes and weights, and the protocols of the show and play programs."""

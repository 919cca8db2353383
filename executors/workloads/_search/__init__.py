"""The parts of the search: its trees, its cache, the positions of its nodes, and their compilation."""

"""Node membership, heartbeats and rented nodes."""

"""Real voters and rented workers behind NAT on an emulated wide-area network, and where the workers' time goes."""

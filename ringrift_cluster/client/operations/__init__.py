"""API requests, each defined once and shared by the blocking and asynchronous clients."""

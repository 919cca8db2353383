"""The node process: `process` runs a `node.Node` for each successive role, and `lifecycle` manages shutdown."""

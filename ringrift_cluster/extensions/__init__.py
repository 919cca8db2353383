"""The optional features, each in its own directory. The core works without them and imports none of them.

`registry` lists the features, and `ringrift_cluster.node.extension` defines their interface. Their rows and transitions
are in `statemachine`, and their public types in `ringrift_cluster.protocol`, because every node must read every log.
"""

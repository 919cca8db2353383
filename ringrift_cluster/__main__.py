"""Entry point that makes `python -m ringrift_cluster` equivalent to `ringrift-node`."""

from ringrift_cluster.cli.main import main

main()

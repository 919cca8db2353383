"""Tests of the image, the Compose file and the Kubernetes manifests: `make containers` and `make manifests`."""

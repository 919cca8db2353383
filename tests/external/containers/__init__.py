"""Tests of the image, the Compose file and the Kubernetes manifests: `make test-containers`, `make test-manifests`."""

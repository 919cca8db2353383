"""The model registry, lineage and reproduction."""

"""Promotes, keeps and describes models."""

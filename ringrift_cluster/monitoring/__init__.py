"""Monitoring on voters: one week of metric history, trend-based alerts, and alert delivery to a webhook."""

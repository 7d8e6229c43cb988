"""Replication and in-sync writes."""

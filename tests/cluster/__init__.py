"""Clusters: formation, slot moves, failover and recovery."""

"""Benchmarks beside Redis Stack."""

"""Search indexes and queries."""

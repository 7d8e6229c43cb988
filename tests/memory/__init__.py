"""Memory limits, eviction with indexes, defragmentation and large values."""

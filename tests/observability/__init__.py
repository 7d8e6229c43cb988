"""INFO, logs and metrics."""

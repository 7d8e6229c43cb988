"""Applications with invariants, on every deployment, through every event. See README.md."""

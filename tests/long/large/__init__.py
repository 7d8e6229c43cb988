"""Copies of gigabytes under heavy writes: `make test-large`."""

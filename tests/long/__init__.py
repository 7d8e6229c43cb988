"""Suites with their own make targets. The test_ files are short runs of them for CI."""

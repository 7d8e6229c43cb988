"""Snapshots, the AOF, and the files of released versions."""

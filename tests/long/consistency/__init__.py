"""A history checker on real processes: clients record operations while faults are combined with slot moves.

    PYTHONPATH=tests .venv/bin/python -m long.consistency --seed 1 --duration 60

`cluster` runs the processes, `client` routes requests, `workload` records them, `faults` and `partitions` inject
the faults, `checks` and `linearizability` find violations in the record, and `runner` puts these together.
"""

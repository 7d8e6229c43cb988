"""Violated invariants."""

from support import harness


class Fault(Exception):
    """Not an `AssertionError`, which `eventually` would take for "not yet"."""

    def __init__(self, invariant, details):
        super().__init__(invariant, details)
        self.invariant, self.details = invariant, details

    def __str__(self):
        return f"{self.invariant}: {self.details}"


def require(invariant, what, condition, deadline_s=harness.DEADLINE_S):
    """`eventually`, for an invariant."""
    try:
        return harness.eventually(condition, what, deadline_s)
    except AssertionError as error:
        raise Fault(invariant, str(error)) from None

"""Client libraries of other languages, beside Redis: `python -m long.libraries`."""

"""Loadable modules."""

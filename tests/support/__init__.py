"""Processes, clients, mocks and namespaces for the tests."""

"""Startup, configuration files, containers and the Helm chart."""

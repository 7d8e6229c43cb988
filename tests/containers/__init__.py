"""Tests on a real Docker engine and a real Kubernetes cluster."""

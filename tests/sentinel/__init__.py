"""Sentinels and groups without slots."""

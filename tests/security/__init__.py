"""Users, TLS, member authentication and secrets."""

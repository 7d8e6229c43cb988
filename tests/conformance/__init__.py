"""Random commands, compared with Redis, Valkey and Redis Stack."""

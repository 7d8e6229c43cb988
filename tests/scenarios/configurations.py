"""The configurations of docs/operate/production.md, and the application that each is meant for."""

from support.harness import ROOT

FILES = {"cache": "cache.conf", "sessions": "sessions.conf", "queue": "queue.conf", "bank": "database.conf"}
EVENTS = ("backup", "handover", "crash", "hang", "restart", "add-shard")


def path_for(application):
    return ROOT / "deploy/config" / FILES[application]


def _settings(application):
    lines = path_for(application).read_text().splitlines()
    return dict(line.split(" ", 1) for line in lines if line and not line.startswith("#"))


def choices_of(application):
    """The scenario's fields that the file decides. They select the guarantees."""
    settings = _settings(application)
    return {"policy": settings["maxmemory-policy"], "aof": settings["appendonly"] == "yes",
            "insync": settings.get("write-acks") == "insync"}


def replicas_needed(application):
    """A master must be able to write while one node is down."""
    return int(_settings(application).get("min-replicas-to-write", 0)) + 1

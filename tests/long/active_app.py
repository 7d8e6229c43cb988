"""For active_clients.py: a Celery application and Django's sessions, which know only REDIS_URL.

Each line of input is a JSON array with the name of a function and its arguments.
"""

import json
import os
import sys

from celery import Celery
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore

URL = os.environ["REDIS_URL"]
app = Celery(broker=URL, backend=URL)
settings.configure(SECRET_KEY="test",
                   CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}})


@app.task(name="record")
def record(job):
    """Leaves its trace outside the store under test."""
    with open(os.environ["RUNS_FILE"], "a") as file:
        print(job, file=file)
    return job


def submit(jobs):
    return [record.delay(job).id for job in jobs]


def results(ids):
    return [app.AsyncResult(one).get(timeout=60) for one in ids]


def save_session(key, values):
    session = SessionStore(key)
    session.update(values)
    session.save()
    return session.session_key


def load_session(key):
    return SessionStore(key).load()


def log_out(key):
    SessionStore(key).flush()


if __name__ == "__main__":
    functions = {function.__name__: function for function in (submit, results, save_session, load_session, log_out)}
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(functions[name](*arguments)), flush=True)

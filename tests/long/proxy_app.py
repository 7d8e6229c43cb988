"""For proxy_clients.py: a Celery application and a Django cache that know only REDIS_URL."""

import os
import sys

from celery import Celery
from django.conf import settings
from django.core.cache import cache

URL = os.environ["REDIS_URL"]
app = Celery(broker=URL, backend=URL)
settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}})


@app.task(name="double")
def double(number):
    return 2 * number


if __name__ == "__main__":
    cache.set("rounds", 0)
    for line in sys.stdin:
        cache.set_many({"a": line, "b": line})
        assert cache.get_many(["a", "b"]) == {"a": line, "b": line}
        results = [double.delay(number) for number in range(20)]
        print(cache.incr("rounds"), sum(result.get(timeout=60) for result in results), flush=True)

"""Runs Celery tasks with the server as broker and result store. Arguments: the port and the number of tasks."""

import subprocess
import sys
import warnings

from celery import Celery
from celery.exceptions import SecurityWarning

URL = f"redis://127.0.0.1:{sys.argv[1]}"
TASKS_IN_FLIGHT = 50

app = Celery("benchmark", broker=URL, backend=URL)


@app.task(name="square")
def square(number: int, _text: str) -> int:
    return number * number


def produce(count: int) -> None:
    for first in range(0, count, TASKS_IN_FLIGHT):
        numbers = range(first, min(first + TASKS_IN_FLIGHT, count))
        results = [square.delay(number, "x" * 200) for number in numbers]
        assert [result.get(timeout=60) for result in results] == [number * number for number in numbers]


def main() -> None:
    if sys.argv[2] == "worker":
        # Build containers run as root.
        warnings.simplefilter("ignore", SecurityWarning)
        app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--loglevel=ERROR"])
        return
    with subprocess.Popen([sys.executable, __file__, sys.argv[1], "worker"]) as worker:
        try:
            produce(int(sys.argv[2]))
        finally:
            worker.kill()


if __name__ == "__main__":
    main()

"""For proxy_clients.py: drops the indexes before each test, which FLUSHALL does only outside a cluster."""

import contextlib

from support.resp import Connection


def pytest_runtest_logstart():
    with contextlib.closing(Connection(6379)) as connection:
        names = connection.call("FT._LIST")
        for name in names if isinstance(names, list) else []:
            connection.call("FT.DROPINDEX", bytes(name))

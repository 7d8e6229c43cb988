"""A replica rebuilds a vector set from commands, so every version must build the same graph."""

import hashlib
import random

import pytest

from support.resp import Connection


# The digests are those of version 0.2.0. Binary vectors have many equal distances.
@pytest.mark.parametrize("quantization, links, expected", [
    ("Q8", 4, "bf53bbd0866af7bf"),
    ("BIN", 8, "d4c6b17e48bcb21a"),
    ("NOQUANT", 80, "3f579120a6bfc23c"),
])
def test_links_and_results_are_those_of_the_released_version(start_node, quantization, links, expected):
    client, draw, replies = Connection(start_node().port), random.Random(1), []
    for step in range(2500):
        name, vector = draw.randrange(800), ("VALUES", 12, *(draw.randint(-9, 9) for _ in range(12)))
        if step % 5 == 4:
            client.call("VREM", "v", name)
            options = ("EF", draw.choice([1, 10, 99]), "FILTER", ".n < 80", "FILTER-EF", draw.choice([1, 20, 500]))
            replies.append(client.call("VSIM", "v", *vector, "COUNT", 5, *options))
        else:
            options = (quantization, "M", links, "EF", draw.choice([1, 8, 50]), "SETATTR", f'{{"n":{name}}}')
            assert client.call("VADD", "v", *vector, name, *options) in (0, 1)
    replies += [client.call("VLINKS", "v", name) for name in range(800)]
    assert sum(isinstance(reply, list) and bool(reply) for reply in replies) > 800
    assert hashlib.sha256(repr(replies).encode()).hexdigest()[:16] == expected

"""Indexes are rebuilt from the keys at startup."""

import pytest

from support.harness import eventually

INDEXES, DOCUMENTS = 200, 10


@pytest.mark.parametrize("source", ["snapshot", "aof"])
def test_every_index_gets_every_document(start_node, source):
    """The scan for the first index must not run past the ones that are still being added."""
    node = start_node("--save", "", "--appendonly", "yes" if source == "aof" else "no")
    names = [f"index{number}" for number in range(INDEXES)]
    for name in names:
        for number in range(DOCUMENTS):
            node.call("HSET", f"{name}:{number}", "number", number)
    for name in names:
        node.call("FT.CREATE", name, "PREFIX", 1, f"{name}:", "SCHEMA", "number", "NUMERIC")
    node.call("SAVE")
    for _ in range(4):
        assert node.stop() == 0
        node.start()
        eventually(lambda: node.info("persistence")["loading"] == 0, "the keys")
        counts = [node.call("FT.SEARCH", name, "@number:[-inf +inf]", "LIMIT", 0, 0)[0] for name in names]
        assert counts == [DOCUMENTS] * INDEXES

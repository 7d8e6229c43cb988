"""A script that holds its keys gets a fair share of a busy worker."""

import pytest

from support.command_table import Client

SCRIPT = "for _ = 1, 30000 do redis.call('GET', KEYS[1]) end"
NEIGHBOURS = 2
NEIGHBOUR_COMMAND_MICROS = 500


@pytest.mark.real_timing
def test_slow_neighbours_do_not_starve_a_script(start_node):
    node = start_node("--io-threads", 1, "--save", "")
    client = Client(node)

    def micros(*command):
        node.call("CONFIG", "RESETSTAT")
        client.pipeline([command] * 5)
        return node.info("commandstats")[f"cmdstat_{command[0].lower()}"]["usec_per_call"]

    # Builds differ a lot in how fast they count bits.
    size = 1 << 14
    while client.check("SETRANGE", "bitmap", size, "x") and micros("BITCOUNT", "bitmap") < NEIGHBOUR_COMMAND_MICROS:
        size = size * 3 // 2
    alone = micros("EVAL", SCRIPT, 1, "account")
    neighbours = [Client(node) for _ in range(NEIGHBOURS)]
    for neighbour in neighbours:
        neighbour.send_all([["BITCOUNT", "bitmap"]] * 2000)
    replies = client.pipeline([["CONFIG", "RESETSTAT"], ["EVAL", SCRIPT, 1, "account"], ["INFO", "commandstats"]])
    others = int(replies[-1].partition(b"cmdstat_bitcount:")[2].split(b",")[1].removeprefix(b"usec="))
    print(f"the neighbours ran {others / alone:.1f} times as long as the script needs")
    assert others < 20 * alone

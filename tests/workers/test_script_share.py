"""A script that holds its keys gets a fair share of a busy worker."""

from support.command_table import Client

SCRIPT = "for _ = 1, 30000 do redis.call('GET', KEYS[1]) end"
NEIGHBOURS = 8


def test_slow_neighbours_do_not_starve_a_script(start_node):
    node = start_node("--io-threads", 1, "--save", "")
    client = Client(node)
    client.check("SETBIT", "bitmap", 8 << 23, 1)

    def spent(command):
        return node.info("commandstats")[f"cmdstat_{command}"]["usec"]

    client.check("EVAL", SCRIPT, 1, "account")
    alone = spent("eval")
    neighbours = [Client(node) for _ in range(NEIGHBOURS)]
    for neighbour in neighbours:
        neighbour.send_all([["BITCOUNT", "bitmap"]] * 2000)
    replies = client.pipeline([["CONFIG", "RESETSTAT"], ["EVAL", SCRIPT, 1, "account"], ["INFO", "commandstats"]])
    others = int(replies[-1].partition(b"cmdstat_bitcount:")[2].split(b",")[1].removeprefix(b"usec="))
    print(others / alone)
    assert others < 12 * alone

"""`CL.THROTTLE` measures time finely enough for high rates."""

from support.command_table import DEBUG, Client


def test_a_client_below_its_rate_is_never_limited(start_node):
    client = Client(start_node(*DEBUG))
    # Each sleep is at least the interval of 1.5 ms. A slow machine only lowers the rate.
    replies = client.pipeline([("CL.THROTTLE", "k", 0, 2000, 3), ("DEBUG", "SLEEP", 0.0015)] * 300)
    assert [reply[0] for reply in replies[::2]] == [0] * 300

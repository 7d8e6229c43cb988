"""Commands on one node, and the matrices generated from the command table."""

"""The subcommands for operators."""

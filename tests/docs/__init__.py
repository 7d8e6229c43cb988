"""Generated pages are current, and the commands in the manual work."""

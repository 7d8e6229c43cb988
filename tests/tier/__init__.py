"""Values on SSD."""

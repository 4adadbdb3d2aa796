"""How a cluster forms, and how nodes join it, find each other and leave it."""

"""What every process of a node needs: logging, limits and file permissions."""

"""The files of the state: creation, checkpoints, checksums and snapshots."""

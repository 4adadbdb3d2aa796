"""When the agent passes the writes of clients to Raft: later if they are long, or a second time."""

"""``kvorum kv`` and its subcommands."""

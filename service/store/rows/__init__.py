"""The queries of the tables, except for the table of keys."""

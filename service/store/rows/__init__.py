"""The SQL queries that read and write the rows of the state's tables."""

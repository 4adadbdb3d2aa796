"""Who runs what: processes read their settings, and report the revision that they use."""

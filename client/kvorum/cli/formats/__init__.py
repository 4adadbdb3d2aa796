"""The file formats that ``kvorum kv import`` reads and ``kvorum kv export`` writes."""

"""What ``kvorum kv import`` and ``kvorum apply`` share: their input, and old keys in its way."""

"""Computes the checksum of each row in the log store. The checksum reveals whether a row is
damaged, before the node uses the row.

The checksum is the CRC-32 of zlib. It detects any single wrong bit, and any damage within 32
consecutive bits. It misses other damage in one of four billion cases. Computing the checksum takes
0.1 µs for an entry of 200 bytes. A cryptographic digest would take ten times as long. Even a digest
would not protect against deliberate changes, because a program that can change the file can change
the checksums, too.

A checksum also covers the index, the term and the kind of a row, so it also reveals that a row is
in the wrong place.
"""

from struct import Struct
from zlib import crc32

_ROW = Struct(">qqB")
_PAIR = Struct(">qq")


def row_checksum(index: int, term: int, kind: int, data: bytes) -> int:
    """The checksum of a row in the log.

    :raises struct.error: when the index or the term does not fit into 63 bits.
    """
    return crc32(data, crc32(_ROW.pack(index, term, kind)))


def boundary_checksum(index: int, term: int, configuration: bytes) -> int:
    """The checksum of the boundary. The boundary is the last compacted entry, and the log begins
    after it.

    :param configuration: the stored bytes of the cluster's configuration at that entry. Do not
        encode the configuration again for this call, because a later version may encode it
        differently.
    :raises struct.error: when the index or the term does not fit into 63 bits.
    """
    return crc32(configuration, crc32(_PAIR.pack(index, term)))


def record_checksum(name: str, value: bytes) -> int:
    """The checksum of a named record. The checksum covers the name, too. Otherwise, a record with a
    damaged name would look like a missing record.
    """
    encoded = name.encode()
    return crc32(value, crc32(encoded, crc32(_PAIR.pack(len(encoded), len(value)))))

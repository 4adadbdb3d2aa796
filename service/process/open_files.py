"""Raises the limit of open files. Each connection needs a file descriptor, and a process without
free descriptors can't accept connections.
"""

import logging
import resource

log = logging.getLogger(__name__)

WANTED = 1 << 20
"""The highest limit to request. Some systems allow a thousand times more, but then programs that
loop over all possible descriptors become slow.
"""


def raise_limit() -> None:
    """Raise this process's limit of open files to :data:`WANTED`, or to the highest value that the
    system allows. Child processes that are started later inherit the limit.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = WANTED if hard == resource.RLIM_INFINITY else min(hard, WANTED)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except (OSError, ValueError) as error:
        log.warning("the limit of %d open files can't be raised to %d: %s", soft, wanted, error)


def connections_that_fit(wanted: int) -> int:
    """The number of connections that this process can accept. An eighth of the limit of open files
    is reserved for other files.

    :param wanted: the wanted number of connections. The result is never higher than this number.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return wanted if soft == resource.RLIM_INFINITY else min(wanted, soft * 7 // 8)

"""An address that refuses connections.

The port stays bound, without listening, until this process exits, so nothing else can be there. It
differs between processes, so don't let it into a parametrized test's ID.
"""

import socket

_bound = socket.socket()
_bound.bind(("127.0.0.1", 0))
CLOSED_PORT: int = _bound.getsockname()[1]
CLOSED_ADDRESS = f"127.0.0.1:{CLOSED_PORT}"
_bound.detach()

"""Requests that we sent to a real Consul server, along with its responses.

Each scenario has a ``name``, a ``group``, and a list of ``steps``. A step describes one request,
and its ``expect`` field holds the recorded response. It may also ``capture`` parts of the response
as variables, ``sleep`` beforehand, or send ``concurrent`` requests while it's blocked.

Values that change from run to run are replaced with placeholders:

* ``${name}`` and ``${name+1}`` are variables. ``${u}`` is a name that's unique to the scenario,
  ``${p}`` is its key prefix, and ``${mgmt}`` is the management token.
* ``<I1>``, ``<I2>``, and so on are Raft indexes. Each one must keep its value throughout the
  scenario, and they must increase in the scenario's ``order``.
* ``<int>``, ``<str>``, ``<uuid>``, and ``<time>`` match any value of that type.
"""

import json
from pathlib import Path
from typing import Any

CONSUL_VERSION = "1.8.7"

Scenario = dict[str, Any]
Step = dict[str, Any]


def load_scenarios() -> list[Scenario]:
    """Return every recorded scenario."""
    return json.loads(Path(__file__).with_name(f"consul-{CONSUL_VERSION}.json").read_bytes())

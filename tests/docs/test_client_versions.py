"""The list of tested clients on the compatibility page."""

import re
from importlib.metadata import version

from tests.tools.pages.compatibility import PAGE, TOP


def test_the_page_names_the_pinned_version_of_each_client() -> None:
    """A new pin needs a new number on the page. Patroni has no pin, because Debian provides it."""
    pins = dict(re.findall(r"(?m)^([\w-]+)=(.+)", (TOP / "requirements/conda.txt").read_text()))
    pins |= {name: version(name) for name in ("py-consul", "consul-kv")}
    listed = dict(re.findall(r"(?m)^\| \[?([\w-]+)\S* \| (\d+\.\S+) \|", PAGE.read_text().lower()))
    del listed["patroni"]
    assert listed.items() <= pins.items()

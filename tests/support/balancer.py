"""Runs HAProxy with the configuration from ``docs/operations/load-balancers.md``."""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import requests

from tests.support.cluster import free_ports
from tests.support.polling import wait_until
from tests.support.terminal import documentation

HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy") or ""
"""The path to HAProxy, or an empty string if it isn't installed."""


def first_code_block(page: str, language: str) -> str:
    """The first code block in this language on a page in ``docs``."""
    return documentation(page).split(f"```{language}\n")[1].partition("```")[0]


@contextmanager
def balancer(directory: Path, urls: Sequence[str]) -> Iterator[str]:
    """Run HAProxy in front of three nodes, and yield its URL.

    :param directory: for the configuration and the log.
    """
    address = f"127.0.0.1:{free_ports(1)[0]}"
    text = first_code_block("operations/load-balancers.md", "haproxy").replace(
        "127.0.0.1:8500", address
    )
    for number, url in enumerate(urls, 1):
        text = text.replace(f"10.0.0.{number}:8500", url.removeprefix("http://"))
    with haproxy(directory, text):
        wait_until(lambda: requests.get(f"http://{address}/livez", timeout=5), "HAProxy runs")
        yield f"http://{address}"


@contextmanager
def haproxy(directory: Path, text: str) -> Iterator[None]:
    """Start HAProxy with the configuration ``text``, and kill it at the end."""
    path = directory / "haproxy.cfg"
    path.write_text(text)
    with (
        (directory / "haproxy.log").open("wb") as log,
        subprocess.Popen([HAPROXY, "-db", "-f", path], stdout=log, stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.kill()

"""Rendering and run metadata shared by the chaos and outage reports."""

import os
import re
import subprocess
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from statistics import median

import jinja2

from tests.support.containers import TOP
from tests.tools.chaos.report.formatting import clock, count, duration

UI = TOP / "service/features/ui/static"


def render(folder: Path, **values: object) -> str:
    """Render the ``page.html`` template in a directory.

    The template also receives ``icon`` and ``style``, which combines the web UI's CSS with the
    directory's page.css.
    """
    templates = jinja2.Environment(
        loader=jinja2.FileSystemLoader(folder),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    templates.filters.update(clock=clock, counted=count, duration=duration, median=median)
    sheets = UI / "styles/base.css", UI / "styles/parts.css", folder / "page.css"
    style = "".join(path.read_text(encoding="utf-8") for path in sheets)
    page = templates.get_template("page.html").render(
        # The report is a single file, so it can't reference the UI's images.
        style=re.sub(r"url\(.*?\)", "none", style),
        icon=(UI / "icon.svg").read_text(encoding="utf-8"),
        **values,
    )
    return re.sub(r">\n +", ">\n", page)


def tested_version() -> str:
    """Return kvorum's version, with the commit if git knows it."""
    text = version("kvorum-server")
    with suppress(OSError, subprocess.CalledProcessError):
        describe = ["git", "describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"]
        commit = subprocess.run(describe, cwd=TOP, capture_output=True, text=True, check=True)
        text += f" ({commit.stdout.strip()})"
    return text


def machine() -> str:
    """Return the CPU model and core count."""
    cores = f"{os.cpu_count()} cores"
    with suppress(OSError):
        if name := re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()):
            return f"{name[1]}, {cores}"
    return cores

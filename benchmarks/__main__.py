"""The benchmarks behind docs/reference/performance.md. ``COMMAND --help`` lists the options."""

import argparse
import sys
from importlib import import_module

COMMANDS = {
    "compare": ("compare.main", "compare with Consul, etcd, or another checkout (20 minutes)"),
    "publish": ("compare.publish", "regenerate the performance page's tables and chart"),
    "faults": ("faults.main", "requests served while a fault lasts, beside Consul and etcd"),
    "growth": ("growth.main", "each feature's CPU time and memory at 1, 10, and 100 times"),
    "million": ("million", "load time, memory, disk, and restart time with a million keys"),
    "writers": ("writers", "CPU per write with a full history, after 20 and 10,000 tokens"),
}
"""Each command's module and summary. Modules are imported on demand."""


def main() -> int:
    """Run the selected benchmark and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    for name, (_, summary) in COMMANDS.items():
        commands.add_parser(name, help=summary)
    command = parser.parse_args(sys.argv[1:2]).command
    sys.argv[:2] = [f"{parser.prog} {command}"]
    return import_module(f"benchmarks.{COMMANDS[command][0]}").main() or 0


if __name__ == "__main__":
    sys.exit(main())

"""Measures the share of a core that the health check of the image uses.

The check runs in a container of its own, which shares the network of a node. So the control group
of this container counts only the checks, and the work of the runtime inside the container. The work
of the engine outside the container and the node's response are not counted.
"""

import argparse
import json

from tests.support.containers import built_image, remove_all, run, wait_until

CHECKS = 50
SHARE_MAX = 0.01


def used_seconds(container: str) -> float:
    """The processor time of a container, from version 1 or 2 of the control groups."""
    script = "cd /sys/fs/cgroup; cat cpuacct/cpuacct.usage || cat cpu.stat"
    words = run(["docker", "exec", container, "sh", "-c", script]).split()
    return int(words[1]) / 1e6 if words[0] == "usage_usec" else int(words[0]) / 1e9


def main() -> int:
    """Measure once. The exit status is 1 if the check uses 1 % of a core or more."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    with built_image("healthcheck") as image:
        label = f"kvorum.test={image}"
        start = ["docker", "run", "--detach", "--label", label]
        check = json.loads(run(["docker", "inspect", image]))[0]["Config"]["Healthcheck"]
        try:
            node = run([*start, image])
            health = ["docker", "inspect", "--format", "{{.State.Health.Status}}", node]
            wait_until("the node is healthy", lambda: run(health) == "healthy", 120)
            idle = [f"--network=container:{node}", "--no-healthcheck", "--entrypoint=sleep"]
            probe = run([*start, *idle, image, "600"])
            before = used_seconds(probe)
            for _ in range(CHECKS):
                run(["docker", "exec", probe, *check["Test"][1:]])
            seconds = (used_seconds(probe) - before) / CHECKS
        finally:
            remove_all(label)
    share = seconds / (check["Interval"] / 1e9)
    print(f"{CHECKS} checks passed; each used {seconds * 1000:.1f} ms: {share:.2%} of a core")
    return 0 if share < SHARE_MAX else 1

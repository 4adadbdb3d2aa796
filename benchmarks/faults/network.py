"""A private network that can lose and delay packets. It needs root.

Each host is a network namespace whose only link is a TUN device. A thread carries the packets
between those devices, so a fault is just a Python function, and nothing can leave the network.
"""

import ctypes
import fcntl
import os
import select
import socket
import struct
import subprocess
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from threading import Event, Thread
from typing import NamedTuple

CLIENT_IP = "10.77.0.254"
_CLONE_NEWNET = 0x4000_0000
_TUNSETIFF = 0x4004_54CA
_TUN_WITHOUT_HEADERS = 0x1001
_PACKET_BYTES_MAX = 2048
_IPV4 = 4
_IDLE_SECONDS = 0.1


class Packet(NamedTuple):
    """The parts of a TCP or UDP packet that a fault can depend on."""

    sender: str
    receiver: str
    port: int
    """The destination port."""


class Network:
    """The links between some nodes and one client. Faults never affect the client's packets.

    :ivar namespaces: the path of each host's namespace, by IP address.
    :ivar drops: a packet is lost if any of these functions returns True for it.
    :ivar delay_seconds: how long a packet takes between two nodes.
    """

    def __init__(self) -> None:
        self.namespaces: dict[str, str] = {}
        self.drops: list[Callable[[Packet], bool]] = []
        self.delay_seconds = 0.0
        self._devices: dict[str, int] = {}
        self._in_flight: deque[tuple[float, str, bytes]] = deque()

    def enter_new_host(self, ip: str, stack: ExitStack) -> None:
        """Move this thread to a new host, which exists until ``stack`` is closed."""
        if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET):  # os.unshare needs Python 3.12
            raise OSError(ctypes.get_errno(), "can't create a network namespace")
        namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        stack.callback(os.close, namespace)
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"eth0", _TUN_WITHOUT_HEADERS))
        commands = f"link set lo up\naddress add {ip}/24 dev eth0\nlink set eth0 up\n"
        subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
        self.namespaces[ip] = f"/proc/{os.getpid()}/fd/{namespace}"
        self._devices[ip] = device

    def carry(self, closed: Event) -> None:
        """Forward packets until ``closed`` is set."""
        poller = select.poll()
        for device in self._devices.values():
            poller.register(device, select.POLLIN)
        while not closed.is_set():
            wait = self._in_flight[0][0] - time.monotonic() if self._in_flight else _IDLE_SECONDS
            for device, _ in poller.poll(max(0, wait) * 1000):
                self._route(os.read(device, _PACKET_BYTES_MAX))
            while self._in_flight and self._in_flight[0][0] <= time.monotonic():
                self._deliver(*self._in_flight.popleft()[1:])

    def _route(self, data: bytes) -> None:
        version, header_words = divmod(data[0], 16)
        if version != _IPV4:
            return
        (port,) = struct.unpack_from("!2xH", data, 4 * header_words)
        packet = Packet(socket.inet_ntoa(data[12:16]), socket.inet_ntoa(data[16:20]), port)
        if CLIENT_IP in {packet.sender, packet.receiver}:
            self._deliver(packet.receiver, data)
        elif not any(drop(packet) for drop in self.drops):
            self._in_flight.append((time.monotonic() + self.delay_seconds, packet.receiver, data))

    def _deliver(self, receiver: str, data: bytes) -> None:
        with suppress(KeyError):  # no such host
            os.write(self._devices[receiver], data)


@contextmanager
def connected(ips: Sequence[str]) -> Iterator[Network]:
    """Create a host for each address, and make this thread their client.

    The thread never returns to the machine's network, so use one that you can discard.
    """
    network = Network()
    closed = Event()
    with ExitStack() as stack:
        for ip in (*ips, CLIENT_IP):
            network.enter_new_host(ip, stack)
        carrier = Thread(target=network.carry, args=(closed,))
        carrier.start()
        stack.callback(carrier.join)
        stack.callback(closed.set)
        yield network

"""A server that answers with its name and the client's address, and its clients.

A client prints "ready" when its flows are open, and in the end one line for each fault.
"""

import os
import resource
import select
import socket
import struct
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

FLOWS = 12
PATIENCE = 15
TCP = socket.SOCK_STREAM
UDP = socket.SOCK_DGRAM


def serve():
    def answer(peer):
        return f"{socket.gethostname()} {peer[0].removeprefix('::ffff:')}".encode()

    def datagrams():
        while True:
            _, peer = udp.recvfrom(65535)
            udp.sendto(answer(peer), peer)

    def requests(connection, peer):
        with connection:
            while request := connection.recv(65535):
                if request == b"wait":
                    threading.Event().wait()
                connection.sendall(answer(peer))

    udp = socket.socket(socket.AF_INET6, UDP)
    udp.bind(("", 80))
    threading.Thread(target=datagrams).start()
    listener = socket.create_server(
        ("", 80), family=socket.AF_INET6, dualstack_ipv6=True
    )
    while True:
        threading.Thread(target=requests, args=listener.accept()).start()


class Flow:
    def __init__(self, kind, target, source=None):
        host, _, port = target.rpartition(":")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.kind = kind
        self.name = f"{kind} to {target}"
        self.target = (host, int(port))
        self.socket = socket.socket(family, TCP if "TCP" in kind else UDP)
        self.socket.settimeout(PATIENCE)
        if source:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self.socket.bind(source)
        if kind != "unconnected UDP":
            try:
                self.socket.connect(self.target)
            except OSError as error:
                sys.exit(f"{self.name}: {error}")
        self.task = self.ask()
        if self.task in ["reset", "nothing"]:
            sys.exit(f"{self.name} gets {self.task}")

    def ask(self, size=1):
        """Returns the task that answers, "reset" or "nothing"."""
        try:
            if self.kind == "unconnected UDP":
                self.socket.sendto(b"?" * size, self.target)
            else:
                self.socket.send(b"?" * size)
            task, self.client = self.socket.recv(200).decode().split()
            return task
        except TimeoutError:
            return "nothing"
        except (ConnectionError, ValueError):
            return "reset"


def wait_for(path):
    print("ready")
    while not os.path.exists(path):
        time.sleep(0.05)
    return Path(path).read_text().split()


def hold(path, protocols, *targets):
    """Holds flows until the file names the tasks that are left."""
    kinds = ["pooled TCP", "idle TCP", "connected UDP", "unconnected UDP"]
    kinds = [kind for kind in kinds if kind.split()[1] in protocols]
    flows = [Flow(kind, target) for target in targets for kind in kinds * FLOWS]
    # Conntrack forgets these after a minute, which other events may take.
    half_closed = []
    if path.endswith("dead-node"):
        half_closed = [Flow("half-closed TCP", target) for target in targets * FLOWS]
    for flow in half_closed:
        flow.socket.send(b"wait")
        flow.socket.shutdown(socket.SHUT_WR)
    tasks = wait_for(path)
    deadline = time.time() + 2
    faults = set()
    for flow in flows + half_closed:
        if flow.kind in ["idle TCP", "half-closed TCP"] and flow.task not in tasks:
            left = max(0, deadline - time.time())
            if not select.select([flow.socket], [], [], left)[0]:
                faults.add(f"{flow.name} is not reset in time")
    # A task's exit closes its connections before this host has the news. Datagrams get as much time, but have nothing to wait for.
    if any("UDP" in flow.kind and flow.task not in tasks for flow in flows):
        time.sleep(max(0, deadline - time.time()))
    for flow in flows:
        # Each flow that hangs takes long.
        if any(fault.startswith(flow.name) for fault in faults):
            continue
        is_udp = "UDP" in flow.kind
        task = flow.ask()
        if flow.task in tasks and task != flow.task:
            faults.add(f"{flow.name} has lost its task: {task}")
        if flow.task not in tasks and task not in (tasks if is_udp else ["reset"]):
            faults.add(f"{flow.name}, whose task is gone, gets {task}")
        if is_udp and flow.ask(3000) != task:
            faults.add(f"the fragments of {flow.name} reach another task")
    print(*sorted(faults), sep="\n")
    for target in targets:
        reached = {Flow("short TCP", target).task for _ in range(25 * len(tasks))}
        if reached != set(tasks):
            print(f"new connections to {target} reach {reached}, not {tasks}")


def from_used_ports(path, target):
    """Holds connections from ports that all tasks have seen a moment ago."""
    flows = []
    for port in range(20000, 20040):
        seen = set()
        for _ in range(100):
            flow = Flow("TCP", target, ("", port))
            seen.add(flow.task)
            if len(seen) == 2:
                break
            flow.socket.shutdown(socket.SHUT_WR)
            flow.socket.recv(1)
            flow.socket.close()
        assert len(seen) == 2
        flows.append(flow)
    tasks = wait_for(path)
    lost = [flow for flow in flows if flow.task not in tasks]
    assert lost
    for flow in lost:
        if not select.select([flow.socket], [], [], 2 * PATIENCE)[0]:
            sys.exit(f"{flow.name} is not reset")


def from_one_port(address, *targets):
    for kind in ["TCP", "connected UDP"]:
        flows = [Flow(kind, target, (address, 20000)) for target in targets]
        for flow in flows:
            if flow.ask() != flow.task or flow.client != address:
                print(f"{flow.name} is reset, or comes from {flow.client}")


def reach(*targets):
    """Prints for each KIND=HOST:PORT the server that answers and the client that it sees, or "closed"."""

    def ask(target):
        kind, _, address = target.partition("=")
        host, _, port = address.rpartition(":")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, TCP if kind == "TCP" else UDP) as client:
            client.settimeout(4)
            try:
                client.connect(socket.getaddrinfo(host, port)[0][4])
                client.send(b"?")
                return client.recv(200).decode() or "closed"
            except OSError:
                return "closed"

    with ThreadPoolExecutor(len(targets)) as threads:
        print(*threads.map(ask, targets), sep="\n")


def to_service_and_task(service, task):
    """Holds a flow to each address from one port, in both orders."""
    for kind in ["TCP", "connected UDP"]:
        for port, targets in [(20000, [service, task]), (20001, [task, service])]:
            flows = [Flow(kind, f"{target}:80", ("", port)) for target in targets]
            for flow in flows * 2:
                if flow.ask() != flow.task:
                    print(f"{flow.name} is lost")


def flood(host, kind):
    """Opens 80,000 flows, and then one more that has to work."""
    for _ in range(2):
        sender = socket.socket(socket.AF_INET, UDP)
        for port in range(1000, 41000):
            sender.sendto(b"", (host, port))
    Flow(kind, f"{host}:80")


def send_errors(host):
    """Sends an ICMP error about an answer of each flow, and prints that flow's task."""
    raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
    for _ in range(3 * FLOWS):
        flow = Flow("connected UDP", f"{host}:80")
        own, port = flow.socket.getsockname()
        ends = map(socket.inet_aton, [host, own])
        quoted = struct.pack("!BxH4xBB2x4s4s3H2x", 0x45, 28, 64, 17, *ends, 80, port, 8)
        unreachable = 0x0303
        checksum = -(unreachable + int.from_bytes(quoted, "big")) % 0xFFFF
        raw.sendto(struct.pack("!2H4x", unreachable, checksum) + quoted, (host, 0))
        print(flow.task)


def keep_alive(path, port, count):
    """Holds HTTP connections, and uses them before and after the file appears."""

    def is_answered(connection):
        try:
            connection.sendall(b"HEAD / HTTP/1.1\r\nHost: web\r\n\r\n")
            return connection.recv(1000).startswith(b"HTTP/1.1 200")
        except ConnectionError:
            return False

    def connect():
        connection = socket.create_connection(("127.0.0.1", int(port)), PATIENCE)
        assert is_answered(connection)
        return connection

    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    connections = [connect() for _ in range(int(count))]
    assert all(map(is_answered, connections))
    print("ready")
    is_last_round = False
    while not is_last_round:
        time.sleep(0.5)
        is_last_round = os.path.exists(path)
        for index, connection in enumerate(connections):
            if not is_answered(connection):
                connection.close()
                connections[index] = connect()


globals()[sys.argv[1]](*sys.argv[2:])

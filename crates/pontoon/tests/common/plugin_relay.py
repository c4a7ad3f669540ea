"""A managed plugin that passes each connection on to the test's plugin, whose socket is the argument."""

import os
import signal
import socket
import sys
import threading


def copy(source, sink):
    try:
        while data := source.recv(65536):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        pass


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
path = "/run/docker/plugins/relay.sock"
if os.path.exists(path):
    os.unlink(path)
listener = socket.socket(socket.AF_UNIX)
listener.bind(path)
listener.listen()
while True:
    client, _ = listener.accept()
    server = socket.socket(socket.AF_UNIX)
    server.connect(sys.argv[1])
    for ends in (client, server), (server, client):
        threading.Thread(target=copy, args=ends, daemon=True).start()

"""A log plugin. Arguments: its socket, and a file to which it appends each call and each entry as a line of JSON.

It refuses the option `bad`, and stops reading a FIFO while the file named by the option `wait-for-removal` exists.
It supports `docker logs` if a file `reads-logs` is beside its output.
"""

import json
import os
import socketserver
import struct
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler

SOCKET, OUTPUT = sys.argv[1:]
output = os.open(OUTPUT, os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note(**fields):
    os.write(output, (json.dumps(fields) + "\n").encode())


def varint(data):
    value = shift = 0
    while True:
        byte = data.pop(0)
        value |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            return value


def decode(message):
    """Returns the fields of a protobuf message by their numbers."""
    data, fields = bytearray(message), {}
    while data:
        key, value = varint(data), varint(data)
        if key & 7 == 2:
            value, data = bytes(data[:value]), data[value:]
        fields[key >> 3] = value
    return fields


def read(fifo, length):
    data = b""
    while len(data) < length:
        more = os.read(fifo, length - len(data))
        if not more:
            raise EOFError
        data += more
    return data


def consume(fifo, info):
    try:
        while True:
            while os.path.exists(info["Config"].get("wait-for-removal", "")):
                time.sleep(0.05)
            entry = decode(read(fifo, struct.unpack(">I", read(fifo, 4))[0]))
            part = decode(entry.get(5, b""))
            note(
                name=info["ContainerName"],
                source=entry[1].decode(),
                time=entry[2],
                line=entry.get(3, b"").decode(),
                part=[entry.get(4, 0), part.get(3, 0), part.get(1, 0)],
            )
    except EOFError:
        os.close(fifo)


def answer(call, body):
    if call == "Plugin.Activate":
        return {"Implements": ["LogDriver"]}
    if call == "LogDriver.Capabilities":
        return {
            "Cap": {"ReadLogs": os.path.exists(os.path.dirname(OUTPUT) + "/reads-logs")}
        }
    note(call=call, **body)
    if call == "LogDriver.StartLogging":
        if "bad" in body["Info"]["Config"]:
            return {"Err": "unknown option bad"}
        fifo = os.open(body["File"], os.O_RDONLY)
        threading.Thread(target=consume, args=(fifo, body["Info"]), daemon=True).start()
    return {"Err": ""}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        text = json.dumps(answer(self.path[1:], json.loads(body or "{}"))).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_):
        pass


if os.path.exists(SOCKET):
    os.remove(SOCKET)
server = socketserver.ThreadingUnixStreamServer(SOCKET, Handler)
print("listening", flush=True)
server.serve_forever()

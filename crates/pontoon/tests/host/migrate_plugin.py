"""A managed plugin for volumes, networks and logs.

Its list of volumes and networks, and the logs that it gets, are in its root file system. Volumes are in its propagated
mount. One with the option `remote` is a mount of `/remote`, which it never unmounts, as some real plugins do not.
"""

import json
import os
import signal
import socketserver
import subprocess
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path


def copy_log(fifo):
    while data := os.read(fifo, 65536):
        with open("/log", "ab") as log:
            log.write(data)


def answer(call, body):
    name = body.get("Name") or body.get("NetworkID") or ""
    record, path = "/records/" + name, "/data/" + name
    if call in ("VolumeDriver.Create", "NetworkDriver.CreateNetwork"):
        with open(record, "w") as file:
            file.write(call + json.dumps(body.get("Opts")))
    elif call == "VolumeDriver.List":
        names = [
            name
            for name in os.listdir("/records")
            if "Volume" in Path("/records", name).read_text()
        ]
        return {"Volumes": [{"Name": name} for name in names]}
    elif call.endswith("Capabilities"):
        return {"Scope": "local", "Capabilities": {"Scope": "local"}}
    elif name and not os.path.exists(record):
        return {"Err": "never heard of " + name}
    elif call == "VolumeDriver.Get":
        return {"Volume": {"Name": name}}
    elif call == "VolumeDriver.Mount":
        os.makedirs(path, exist_ok=True)
        if "remote" in Path(record).read_text() and not os.path.ismount(path):
            subprocess.run(["mount", "-n", "--rbind", "/remote", path], check=True)
        return {"Mountpoint": path}
    elif call == "NetworkDriver.Join":
        return {"DisableGatewayService": True}
    elif call == "LogDriver.StartLogging":
        threading.Thread(
            target=copy_log, args=(os.open(body["File"], os.O_RDONLY),), daemon=True
        ).start()
    return {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        text = json.dumps(
            answer(self.path[1:], json.loads(body or "{}") or {})
        ).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_):
        pass


SOCKET = "/run/docker/plugins/nas.sock"
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
os.makedirs("/records", exist_ok=True)
if os.path.exists(SOCKET):
    os.remove(SOCKET)
socketserver.ThreadingUnixStreamServer(SOCKET, Handler).serve_forever()

"""A managed plugin for volumes and authorization.

Each volume is a folder below /data, the propagated mount. With the option `tmpfs`, the plugin mounts a file system there.
With `bind`, it binds that folder with all its mounts.
The option `path` is returned as the mount point. It denies all requests that name `forbidden`.
With FAIL=1 it exits at once, and with the file /data/broken too.
"""

import json
import os
import shutil
import signal
import socketserver
import subprocess
import sys
from http.server import BaseHTTPRequestHandler


def options(name):
    with open(f"/data/{name}.json") as file:
        return json.load(file)


def answer(method, request):
    name = request.get("Name")
    path = f"/data/{name}"
    if method.startswith("AuthZPlugin."):
        return {"Allow": "forbidden" not in request["RequestUri"], "Msg": "no entry"}
    if method == "VolumeDriver.List":
        names = [file[:-5] for file in os.listdir("/data") if file.endswith(".json")]
        return {"Volumes": [{"Name": name} for name in names]}
    if method == "VolumeDriver.Create":
        os.mkdir(path)
        with open(f"{path}.json", "w") as file:
            json.dump(request["Opts"] or {}, file)
    elif name and not os.path.exists(path):
        return {"Err": "no such volume"}
    elif method == "VolumeDriver.Remove":
        shutil.rmtree(path)
        os.remove(f"{path}.json")
    elif method == "VolumeDriver.Unmount":
        with open(f"{path}.unmounts", "a") as file:
            print(request["ID"], file=file)
    elif method == "VolumeDriver.Get":
        return {"Volume": {"Name": name, "Mountpoint": path}}
    elif method == "VolumeDriver.Mount":
        if "tmpfs" in options(name) and not os.path.ismount(path):
            subprocess.run(["mount", "-t", "tmpfs", "volume", path], check=True)
        if "bind" in options(name) and not os.path.ismount(path):
            subprocess.run(
                ["mount", "--rbind", options(name)["bind"], path], check=True
            )
        return {"Mountpoint": options(name).get("path", path)}
    return {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        reply = json.dumps(
            answer(self.path[1:], json.loads(body or "{}") or {})
        ).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_):
        pass


if os.environ["FAIL"] == "1" or os.path.exists("/data/broken"):
    sys.exit("no licence key")
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
print("ready to serve", flush=True)
socketserver.ThreadingUnixStreamServer(
    "/run/docker/plugins/test.sock", Handler
).serve_forever()

"""A day's work with Docker's SDK for Python: build, run, look into, copy to and from, and remove."""
import io
import tarfile

import docker

client = docker.from_env()
dockerfile = b"FROM busybox\nARG WORD\nRUN echo $WORD >/word\nCMD httpd -f -p 80 -h /data\n"
image, log = client.images.build(fileobj=io.BytesIO(dockerfile), tag="app:1", buildargs={"WORD": "hello"}, rm=True)
assert "app:1" in image.tags and any("Step 3/4" in line.get("stream", "") for line in log)
try:
    client.images.build(fileobj=io.BytesIO(b"FROM busybox\nRUN exit 4\n"), forcerm=True)
    raise SystemExit("a failed build must raise")
except docker.errors.BuildError as error:
    assert "returned a non-zero code: 4" in error.msg, error.msg
assert client.containers.run("app:1", "cat /word", remove=True) == b"hello\n"

network = client.networks.create("front", labels={"job": "docker-py"})
volume = client.volumes.create("data")
web = client.containers.run(
    image, detach=True, name="web", hostname="web", network="front", volumes={"data": {"bind": "/data", "mode": "rw"}},
    ports={"80/tcp": ("127.0.0.1", None)}, mem_limit="64m", restart_policy={"Name": "on-failure", "MaximumRetryCount": 2})
archive = io.BytesIO()
with tarfile.open(fileobj=archive, mode="w") as tar:
    member = tarfile.TarInfo("page")
    member.size = 5
    tar.addfile(member, io.BytesIO(b"12345"))
assert web.put_archive("/data", archive.getvalue())
web.reload()
assert web.status == "running" and web.ports["80/tcp"][0]["HostIp"] == "127.0.0.1"
web.exec_run(["sh", "-c", "until netstat -ltn | grep -q ':80 '; do sleep 0.1; done"])
command = ["sh", "-c", "wget -qO- http://web/page; echo; echo oops >&2; exit 3"]
code, (out, err) = client.containers.get("web").exec_run(command, demux=True)
assert (code, out, err) == (3, b"12345\n", b"oops\n"), (code, out, err)
chunks, stat = web.get_archive("/data/page")
assert stat["size"] == 5
with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
    assert tar.extractfile("page").read() == b"12345"
assert web.stats(stream=False)["memory_stats"]["limit"] == 64 << 20
assert [c.name for c in client.containers.list(filters={"network": "front"})] == ["web"]
web.stop(timeout=0)
assert web.wait()["StatusCode"] == 137
web.remove(v=True)
volume.remove()
network.remove()
client.images.remove("app:1", force=True)
assert not client.containers.list(all=True) and client.networks.list(names=["front"]) == []
print("done")

"""A test with containers of its own, as testcontainers' users write it."""
import os
import urllib.request

os.environ["TESTCONTAINERS_RYUK_DISABLED"] = "true"
from testcontainers.core.container import DockerContainer  # noqa: E402
from testcontainers.core.image import DockerImage  # noqa: E402
from testcontainers.core.network import Network  # noqa: E402
from testcontainers.core.waiting_utils import wait_for_logs  # noqa: E402

with Network() as network, DockerImage(path="shop", tag="web:test", buildargs={"PORT": "80"}, target="web") as image:
    database = DockerContainer("busybox").with_network(network).with_network_aliases("db")
    database.with_command("sh -c 'echo 7 >/tmp/stock; echo ready; exec httpd -f -p 5432 -h /tmp'")
    web = DockerContainer(str(image)).with_network(network).with_env("DATABASE", "db").with_exposed_ports(80)
    with database, web:
        wait_for_logs(database, "ready", timeout=10)
        for server, port in (database, 5432), (web, 80):
            server.exec(["sh", "-c", f"until netstat -ltn | grep -q ':{port} '; do sleep 0.1; done"])
        url = f"http://{web.get_container_host_ip()}:{web.get_exposed_port(80)}/cgi-bin/index.cgi"
        assert urllib.request.urlopen(url, timeout=5).read() == b"stock: 7\n"
        assert web.exec(["hostname"]).exit_code == 0
print("done")

//! The files that the commands read.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::pull;

const SMALL_FILES: usize = 5_000;
/// The large file has this many parts of 40 MiB.
const LARGE_PARTS: u64 = 4;

const FILES: &[(&str, &str)] = &[
    ("small.txt", "a line of text\n"),
    (
        "steps/Dockerfile",
        "FROM busybox\nARG VERSION=1\nENV HOME=/app\nWORKDIR /app\nCOPY Dockerfile .\n\
         RUN mkdir data\nRUN echo $VERSION >version\nRUN chown nobody data\nUSER nobody\nCMD [\"true\"]\n",
    ),
    ("many/Dockerfile", "FROM busybox\nCOPY . /many\n"),
    ("large/Dockerfile", "FROM busybox\nCOPY file /large\n"),
    (
        "compose.yaml",
        "services:\n\
         \x20 web: {image: busybox, command: httpd -f, ports: ['8080:80'], init: true, depends_on: [db]}\n\
         \x20 db: {image: busybox, command: sleep 1d, volumes: ['data:/data'], init: true}\n\
         volumes: {data: {}}\n",
    ),
    (
        "stack.yaml",
        "version: '3.8'\nservices:\n\
         \x20 web: {image: busybox, command: sleep 1d, init: true, configs: [page], deploy: {replicas: 2, endpoint_mode: dnsrr, update_config: {monitor: 1ms}}}\n\
         configs: {page: {file: page.html, name: '${STACK:-page}${VERSION:-}'}}\n",
    ),
    ("page.html", "winter\n"),
    (
        "plugin/config.json",
        r#"{"entrypoint": ["/serve"], "env": [{"name": "DEBUG", "settable": ["value"]}],
            "interface": {"socket": "new.sock", "types": ["docker.volumedriver/1.0"]}}"#,
    ),
    ("plugin/rootfs/serve", ""),
    (
        "ping-across",
        "docker -H $H2 run -d --name new --network new busybox sleep 1d\n\
         docker run --rm --network new busybox sh -c 'until ping -c 1 -W 1 new; do sleep 0.01; done'\n",
    ),
];

pub fn write(dir: &Path) -> Result<()> {
    for (name, text) in FILES {
        put(&dir.join(name), text.as_bytes())?;
    }
    let parts: Result<Vec<_>> = (0..LARGE_PARTS).map(pull::layer).collect();
    let large = parts?.concat();
    put(&dir.join("large/file"), &large)?;
    // From nothing to 8 kB, like a tree of sources.
    for (number, bytes) in large.chunks(8_000).take(SMALL_FILES).enumerate() {
        let name = format!("many/{}/{}/{number}", number / 500, number / 20);
        put(&dir.join(name), &bytes[..number * 131 % bytes.len()])?;
    }
    Ok(())
}

fn put(file: &Path, bytes: &[u8]) -> Result<()> {
    if let Some(dir) = file.parent() {
        fs::create_dir_all(dir)?;
    }
    Ok(fs::write(file, bytes)?)
}

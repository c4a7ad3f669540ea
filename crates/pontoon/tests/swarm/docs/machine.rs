//! Programs and paths of a lab host, with which commands work as on a real machine: `pontoon`, `nc`, `systemctl`, data directories.

use std::path::Path;

use crate::common::{Shell as _, binary};
use lab::Host;

/// Where a host keeps what users find at the default places: the data of dockerd and of `pontoon daemon`.
const DEFAULT_PATHS: [(&str, &str); 2] =
    [("data", "/var/lib/docker"), ("pontoon", "/var/lib/pontoon")];

pub fn with_default_paths(host: &Host, output: &str) -> String {
    let replace = |text: String, (own, default): (&str, &str)| {
        text.replace(&host.dir().join(own).display().to_string(), default)
    };
    DEFAULT_PATHS.into_iter().fold(output.to_owned(), replace)
}

/// Points paths at the host's own directory, because all hosts of a lab share the machine's files.
pub fn with_own_paths(host: &Host, command: &str) -> String {
    let own = |name: &str| host.dir().join(name).display().to_string();
    command
        .replace("/run/flannel", &own("flannel"))
        .replace("/var/lib/pontoon", &own("pontoon"))
}

/// Makes Debian's Compose, which `scripts/setup test` has unpacked, a plugin of the host's `docker`.
pub fn install_compose(host: &Host) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let compose =
        root.join("../../target/clients/debian/usr/libexec/docker/cli-plugins/docker-compose");
    let plugins = host.dir().join("cli/cli-plugins");
    std::fs::create_dir_all(&plugins).unwrap();
    std::os::unix::fs::symlink(compose, plugins.join("docker-compose")).unwrap();
}

/// Returns the reason why [`import_site_images`] cannot work on this machine, if there is one.
pub fn missing_site_program() -> Option<String> {
    lab::missing_client("cli", "traefik").or_else(|| lab::missing_client("site", "postgres"))
}

/// Makes images of Traefik, Python and PostgreSQL from the programs that `scripts/setup full` has installed.
pub fn import_site_images(host: &Host) {
    let root = env!("CARGO_MANIFEST_DIR");
    host.ok(&format!(
        "{root}/tests/swarm/docs/site-images.sh {root}/../../target/clients {}/site-image",
        host.dir().display()
    ));
}

/// Writes `pontoon`, with the host's own directories as defaults, and `nc`.
pub fn write_programs(host: &Host) {
    let dir = host.dir().display().to_string();
    let script = format!(
        "#!/bin/sh\n\
         case $1 in\n\
         migrate) set -- \"$@\" --from {dir}/data --from-exec-root {dir}/exec --data-root {dir}/pontoon --exec-root {dir}/pontoon-run ;;\n\
         plugin) set -- \"$@\" --data-root {dir}/plugin --exec-root {dir}/plugin-run --pidfile {dir}/plugin.pid ;;\n\
         subnet) set -- \"$@\" --subnet-file={dir}/flannel/subnet.env ;;\n\
         esac\n\
         exec {} \"$@\"\n",
        binary().display()
    );
    let line = format!(
        "mkdir -p {dir}/bin && cd {dir}/bin && ln -sf $(which busybox) nc && cat >pontoon && chmod +x pontoon"
    );
    let output = host.exec_with(&["sh", "-ec", &line], script.as_bytes());
    output.unwrap().ok().unwrap();
}

/// Does what systemd would do for the units `docker` and `pontoon`.
pub fn systemctl(host: &Host, arguments: &str) {
    let (verb, units) = arguments.split_once(' ').unwrap();
    match (verb, units.contains("pontoon")) {
        ("stop", _) => host.stop_daemon().unwrap(),
        ("restart", true) => host.restart_daemon().unwrap(),
        ("start", true) => start_unit(host),
        ("start", false) => {
            host.spawn_dockerd(&[]).unwrap();
            host.import_busybox().unwrap();
        }
        _ => panic!("systemctl {arguments} is not known here"),
    }
}

/// Starts Pontoon with the host's own directories.
pub fn start_unit(host: &Host) {
    let path = |name: &str| host.dir().join(name).display().to_string();
    let data = path("pontoon");
    let exec = path("pontoon-run");
    let flags = ["--data-root", &data, "--exec-root", &exec];
    host.spawn_pontoon(&binary(), &flags).unwrap();
    if host
        .docker(&["image", "inspect", "busybox"])
        .unwrap()
        .status
        != 0
    {
        host.import_busybox().unwrap();
    }
}

//! Asks the user's own `ssh` and `docker` about a host, and creates a Docker context for it.

use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use subprocess::Call;

/// Returns the output of a program that has succeeded.
async fn ask(program: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    command.args(arguments);
    let output = Call::new(command, Duration::from_secs(20))
        .output()
        .await
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

async fn ssh(flags: &[&str], host: &str, options: &[String]) -> Option<String> {
    let arguments = api_client::ssh::arguments(host, options);
    ask(
        "ssh",
        &Vec::from_iter(
            flags
                .iter()
                .copied()
                .chain(arguments.iter().map(String::as_str)),
        ),
    )
    .await
}

/// Returns a setting with which ssh would log in.
async fn ssh_setting(host: &str, options: &[String], name: &str) -> Option<String> {
    let settings = ssh(&["-G"], host, options).await?;
    settings
        .lines()
        .find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(' ')?.to_owned()))
}

/// Returns the address to which ssh connects, if other nodes could use it too.
pub async fn typed_address(host: &str, options: &[String]) -> Option<IpAddr> {
    let name = ssh_setting(host, options, "hostname").await?;
    let addresses = tokio::net::lookup_host((name, 0))
        .await
        .ok()?
        .map(|address| address.ip());
    addresses.filter(|ip| !ip.is_loopback()).min()
}

/// Returns the flag with which `docker` reaches the host. The context does not become the current one, and replaces no other.
pub async fn create(name: &str, host: &str, options: &[String]) -> String {
    let host = host.trim_start_matches("ssh://");
    let mut url = match ssh_setting(host, options, "user").await {
        Some(user) if !host.contains('@') => format!("ssh://{user}@{host}"),
        _ => format!("ssh://{host}"),
    };
    let port = ssh_setting(host, options, "port").await;
    if port != ssh_setting(host, &[], "port").await && !host.contains(':') {
        url.extend(port.map(|port| format!(":{port}")));
    }
    // A shared connection still has the user's former groups. It keeps its sessions, and takes no new ones.
    ssh(&["-O", "stop"], host, &[]).await;
    let name = format!(
        "pontoon-{}",
        name.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
    );
    ask(
        "docker",
        &[
            "context",
            "create",
            &name,
            "--docker",
            &format!("host={url}"),
        ],
    )
    .await;
    let stored = ask(
        "docker",
        &[
            "context",
            "inspect",
            "-f",
            "{{.Endpoints.docker.Host}}",
            &name,
        ],
    )
    .await;
    if stored.as_ref() == Some(&url) {
        format!("--context {name}")
    } else {
        format!("-H {url}")
    }
}

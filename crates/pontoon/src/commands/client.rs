//! Sends a request to the running daemon, over the socket that the docker CLI would use.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use engine_types::system::Info;

use crate::identity::KERNEL_MARK;
use crate::instance_lock::is_daemon_running;

pub const TIMEOUT: Duration = Duration::from_secs(60);

pub fn host_arg() -> Arg {
    Arg::new("host")
        .long("host")
        .short('H')
        .env("DOCKER_HOST")
        .help("Daemon to ask: unix:///path, tcp://host:port or ssh://user@host [default: this host's daemon, or else that of Docker's context]")
}

/// For a command that is about this host.
pub fn local_host_arg() -> Arg {
    host_arg().help("Daemon to ask: unix:///path, tcp://host:port or ssh://user@host [default: this host's daemon]")
}

pub fn scope_arg() -> Arg {
    Arg::new("all-hosts")
        .long("all-hosts")
        .action(ArgAction::SetTrue)
        .help("Cover all hosts of the swarm or mesh that answer. It needs a manager, or a host of a mesh [default: on a manager, and beside Docker]")
}

/// Returns the query parameter for [`scope_arg`]. Fails if the daemon cannot cover all hosts.
pub fn scope_query(matches: &ArgMatches) -> Result<&'static str> {
    if !matches.get_flag("all-hosts") || block_on(is_manager(&host(matches)?))? {
        return Ok("");
    }
    let mesh = request(matches, "GET", "/pontoon/mesh");
    mesh.context("only a manager of a swarm or a host of a mesh covers all hosts")?;
    Ok("mesh=1")
}

pub async fn is_manager(host: &str) -> Result<bool> {
    let body = api_client::ask(host, "GET", "/info", TIMEOUT).await?;
    let info: Info = serde_json::from_slice(&body)?;
    Ok(info.swarm.control_available)
}

pub fn format_arg() -> Arg {
    Arg::new("format")
        .long("format")
        .default_value("table")
        .value_parser(["table", "json"])
        .help("Output format")
}

pub fn wants_json(matches: &ArgMatches) -> bool {
    matches
        .get_one::<String>("format")
        .is_some_and(|f| f == "json")
}

/// Returns the daemon that the user has named, or this host's, or that of Docker's context. Later calls return the same one.
pub fn host(matches: &ArgMatches) -> Result<String> {
    static CHOSEN: OnceLock<String> = OnceLock::new();
    if let Some(host) = CHOSEN.get() {
        return Ok(host.clone());
    }
    let is_local = Path::new(api_client::OWN_SOCKET).exists() || is_daemon_running(KERNEL_MARK);
    let mut host = local_host(matches);
    if named_host(matches).is_none()
        && !is_local
        && let Some(context) = api_client::context::follow()?
    {
        eprintln!(
            "Asking {}, of Docker's context {}",
            context.host, context.name
        );
        host.clone_from(&context.host);
    }
    Ok(CHOSEN.get_or_init(|| host).clone())
}

fn named_host(matches: &ArgMatches) -> Option<String> {
    let named = matches.get_one::<String>("host").cloned();
    named.filter(|host| !host.is_empty())
}

pub fn local_host(matches: &ArgMatches) -> String {
    named_host(matches).unwrap_or_else(api_client::local_daemon)
}

/// The socket of `pontoon subnet`, if one runs here with its usual files and `--host` names no other.
pub fn agent(matches: &ArgMatches) -> Option<String> {
    let socket = flannel::socket_beside(Path::new(flannel::DEFAULT_FILE));
    let is_meant = matches.value_source("host") != Some(ValueSource::CommandLine);
    let listens = || std::os::unix::net::UnixStream::connect(&socket).is_ok();
    (is_meant && listens()).then(|| format!("unix://{}", socket.display()))
}

/// Returns the response body, or the daemon's own message as the error.
pub fn request(matches: &ArgMatches, method: &str, path: &str) -> Result<Vec<u8>> {
    request_to(&host(matches)?, method, path)
}

pub fn request_to(host: &str, method: &str, path: &str) -> Result<Vec<u8>> {
    block_on(api_client::ask(host, method, path, TIMEOUT))
}

pub fn block_on<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(request)
}

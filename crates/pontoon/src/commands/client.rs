//! Sends a request to the running daemon, over the socket that the docker CLI would use.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};

pub const TIMEOUT: Duration = Duration::from_secs(60);

pub fn host_arg() -> Arg {
    Arg::new("host")
        .long("host")
        .short('H')
        .env("DOCKER_HOST")
        .help("Daemon to ask: unix:///path, tcp://host:port or ssh://user@host [default: unix:///run/pontoon.sock, or unix:///var/run/docker.sock if there is none]")
}

pub fn mesh_arg() -> Arg {
    Arg::new("mesh")
        .long("mesh")
        .action(ArgAction::SetTrue)
        .help("Cover all hosts of the mesh [default: only if this host keeps Docker]")
}

/// Returns the query parameter for [`mesh_arg`]. Fails if it is set on a host without a mesh.
pub fn mesh_query(matches: &ArgMatches) -> Result<&'static str> {
    if !matches.get_flag("mesh") {
        return Ok("");
    }
    request(matches, "GET", "/pontoon/mesh")?;
    Ok("mesh=1")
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

pub fn host(matches: &ArgMatches) -> String {
    matches
        .get_one::<String>("host")
        .cloned()
        .unwrap_or_else(api_client::local_daemon)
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
    request_to(&host(matches), method, path)
}

pub fn request_to(host: &str, method: &str, path: &str) -> Result<Vec<u8>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(api_client::ask(host, method, path, TIMEOUT))
}

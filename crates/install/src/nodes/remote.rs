//! The connection to one host's agent.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::pontoon::Tunnel;
use engine_types::{from_reply, swarm, system};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::logins::{Login, THIS_HOST};
use super::release::{Platform, Release};
use super::terminal::{self, report};
use crate::protocol::{ApiCall, Reply, Request};

const LOGIN: &str = include_str!("login.sh");
/// The limit for one step on a host, and for sending the program.
const DEADLINE: Duration = Duration::from_secs(30 * 60);
const MAX_LINE: u64 = 64 << 20;

/// How to log in, and what to bring.
pub struct Access {
    pub ssh_arguments: Vec<String>,
    pub release: Release,
    /// The last password that sudo has taken. It is tried before the user is asked again.
    pub password: tokio::sync::Mutex<Option<String>>,
}

impl Access {
    fn command(&self, login: &Login) -> Command {
        let host = &login.host;
        let options = [&self.ssh_arguments[..], &login.ssh_arguments].concat();
        // Any login shell understands this line.
        let loader = format!(
            r#"sh -c 's=$(head -c {}); exec sh -c "$s" sh "$s"'"#,
            LOGIN.len()
        );
        let mut command = Command::new("sh");
        // The connection has to outlive Ctrl-C, to take the changes back.
        command.args(["-c", r#"trap '' INT; exec "$@""#, "sh"]);
        if host == THIS_HOST {
            command.args(["sh", "-c"]);
        } else {
            command
                .arg("ssh")
                .args(api_client::ssh::arguments(host, &options));
        }
        command.arg(loader).kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Logs in, and starts this release's agent.
    pub(super) async fn connect(&self, host: &str) -> Result<(Remote, &Platform)> {
        self.connect_as(&Login::at(host)).await
    }

    pub(super) async fn connect_as(&self, login: &Login) -> Result<(Remote, &Platform)> {
        let host = &login.host;
        let prompt = terminal::reserve().await;
        terminal::check_interrupt()?;
        let mut password = self.password.lock().await.clone();
        let had_password = password.is_some();
        let mut remote = Remote::start(host, self.command(login))?;
        let mut machine = remote.log_in(&mut password).await;
        if had_password && password.is_none() {
            remote = Remote::start(host, self.command(login))?;
            machine = remote.log_in(&mut password).await;
        }
        let machine = machine?;
        *self.password.lock().await = password;
        drop(prompt);

        let platform = self.release.platform(&machine)?;
        let program = platform.program().await?;
        let length = program.bytes.len();
        remote
            .send(format!("pontoon-program {length} {}\n", program.digest).as_bytes())
            .await?;
        if let Reply::WantsProgram = remote.receive().await? {
            report(
                host,
                &format!("copy the binary ({} MB)", length / 1_000_000),
            );
            remote.send(&program.bytes).await?;
            remote
                .receive()
                .await
                .context("the binary does not start")?;
        }
        if let Some(runc) = platform.runc().await?
            && remote.ask(Request::WantsRunc(runc.digest.clone())).await? == true
        {
            let length = runc.bytes.len() as u64;
            remote
                .ask_with(Request::Runc { length }, &runc.bytes)
                .await?;
        }
        Ok((remote, platform))
    }
}

pub struct Remote {
    pub name: String,
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    errors: Option<JoinHandle<()>>,
}

/// Returns `None` at the end of the stream.
async fn read_line(from: &mut BufReader<impl AsyncRead + Unpin>) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    let length = from
        .take(MAX_LINE)
        .read_until(b'\n', &mut line)
        .await
        .ok()?;
    (length > 0).then_some(line)
}

impl Remote {
    fn start(host: &str, mut command: Command) -> Result<Self> {
        let mut process = command.spawn().context("cannot run ssh")?;
        let (Some(input), Some(output), Some(errors)) = (
            process.stdin.take(),
            process.stdout.take(),
            process.stderr.take(),
        ) else {
            bail!("ssh has no pipes");
        };
        let name = host.to_owned();
        let errors = tokio::spawn(async move {
            let mut errors = BufReader::new(errors);
            while let Some(line) = read_line(&mut errors).await {
                report(&name, &String::from_utf8_lossy(&line));
            }
        });
        Ok(Self {
            name: host.into(),
            process,
            input,
            output: BufReader::new(output),
            errors: Some(errors),
        })
    }

    /// Returns the host's system and architecture. A `known` password that sudo refuses is cleared.
    async fn log_in(&mut self, known: &mut Option<String>) -> Result<String> {
        self.send(LOGIN.as_bytes()).await?;
        let mut reply = self.receive().await.context("cannot log in")?;
        if let Reply::WantsPassword = reply {
            let name = self.name.clone();
            let password = match known.take() {
                Some(password) => password,
                None => spawn_blocking(move || terminal::ask_password(&name)).await??,
            };
            // The script tries the password before it uses it.
            for _ in 0..2 {
                self.send(password.as_bytes()).await?;
                reply = self.receive().await.context("sudo has refused")?;
            }
            *known = Some(password);
        }
        let Reply::Machine(machine) = reply else {
            bail!("the host does not name its architecture");
        };
        Ok(machine)
    }

    /// If the connection has ended, the next read says so.
    async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let sent = timeout(DEADLINE, self.input.write_all(bytes)).await;
        ensure!(sent.is_ok(), "the host takes no data");
        Ok(())
    }

    async fn receive(&mut self) -> Result<Reply> {
        let next = async {
            while let Some(line) = read_line(&mut self.output).await {
                match serde_json::from_slice(&line) {
                    Ok(Reply::Progress(text)) => report(&self.name, &text),
                    Ok(Reply::Failed(text)) => bail!(text),
                    Ok(reply) => return Ok(reply),
                    // A greeting of the shell, or the advice to log in as another user.
                    Err(_) => report(&self.name, String::from_utf8_lossy(&line).trim()),
                }
            }
            // The cause is printed first.
            if let Some(errors) = self.errors.take() {
                let _ = timeout(Duration::from_secs(1), errors).await;
            }
            bail!("the connection has ended")
        };
        let Ok(reply) = timeout(DEADLINE, next).await else {
            // A late reply would be taken for that of the next request.
            let _ = self.process.start_kill();
            bail!("the host does not answer");
        };
        reply
    }

    pub async fn ask(&mut self, request: Request) -> Result<Value> {
        self.ask_with(request, &[]).await
    }

    pub async fn ask_with(&mut self, request: Request, bytes: &[u8]) -> Result<Value> {
        self.send(format!("{}\n", json!(request)).as_bytes())
            .await?;
        self.send(bytes).await?;
        let Reply::Done(value) = self.receive().await? else {
            bail!("the host's reply is out of turn");
        };
        Ok(value)
    }

    /// Sends a GET request to the host's daemon, and decodes the reply.
    pub async fn get<T: Default + DeserializeOwned>(&mut self, path: &str) -> Result<T> {
        let reply = self.ask(Request::Api(ApiCall::new("GET", path))).await?;
        Ok(from_reply(&reply)?)
    }

    /// Returns the swarm's section of the host's `docker info`.
    pub async fn membership(&mut self) -> Result<swarm::Info> {
        Ok(self.get::<system::Info>("/info").await?.swarm)
    }

    /// Sends a packet to each other node through the ingress network.
    pub async fn try_tunnels(&mut self) -> Result<Vec<Tunnel>> {
        self.get("/pontoon/tunnels").await
    }

    /// Waits until the host has removed the agent.
    pub async fn close(mut self) {
        drop(self.input);
        let _ = timeout(Duration::from_secs(60), self.process.wait()).await;
    }
}

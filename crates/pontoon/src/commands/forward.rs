//! `pontoon forward`: leads a port on loopback to a task on any node.
//!
//! A connection that is forwarded over `ssh://` ends as soon as the task has finished sending.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;

use anyhow::{Context as _, Result};
use clap::{Arg, ArgMatches, Command};
use encodings::percent;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::client::{TIMEOUT, host, host_arg};

/// sshd drops logins when more than ten are under way.
static CONNECTING: Semaphore = Semaphore::const_new(8);

pub fn command() -> Command {
    Command::new("forward")
        .about("Lead a TCP port on loopback to a task of a service, on any node")
        .long_about(
            "Lead a TCP port on loopback to a task of a service, on any node.\n\n\
             Asks a manager, and runs until it is interrupted. The port need not be published. Each connection goes to the \
             first task that runs and accepts it. Every user of this host can connect.",
        )
        .arg(Arg::new("service").value_name("SERVICE").required(true).help("Service, or one of its tasks, such as web.2"))
        .arg(
            Arg::new("ports")
                .value_name("[LOCAL:]PORT")
                .required(true)
                .value_parser(ports)
                .help("Port here, and port in the task; LOCAL is PORT by default, and 0 takes a free one"),
        )
        .arg(host_arg())
}

fn ports(text: &str) -> Result<(u16, u16), &'static str> {
    let (local, port) = text.split_once(':').unwrap_or((text, text));
    match (local.parse(), port.parse::<NonZeroU16>()) {
        (Ok(local), Ok(port)) => Ok((local, port.get())),
        _ => Err("want a TCP port such as 80, or a local one in front: 8080:80"),
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<()> {
    let service: String = matches.get_one("service").cloned().unwrap_or_default();
    let (local, port): (u16, u16) = matches.get_one("ports").copied().unwrap_or_default();
    let host = host(matches)?;
    let path = format!(
        "/pontoon/forward?service={}&port={port}",
        percent::encode(&service)
    );
    api_client::ask(&host, "POST", &path, TIMEOUT).await?;

    let hint = || format!("cannot listen on port {local} (0:{port} takes a free one)");
    let v4 = TcpListener::bind((Ipv4Addr::LOCALHOST, local))
        .await
        .with_context(hint)?;
    let address = v4.local_addr()?;
    // `localhost` often means ::1, where it must not lead to another program.
    match TcpListener::bind((Ipv6Addr::LOCALHOST, address.port())).await {
        Ok(v6) => {
            boxed::spawn(serve(v6, host.clone(), path.clone()));
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(error).with_context(hint),
        Err(_) => {}
    }
    println!("{address} leads to port {port} of {service}");
    serve(v4, host, path).await;
    Ok(())
}

async fn serve(listener: TcpListener, host: String, path: String) {
    loop {
        let (client, _) = admission::accept(|| listener.accept()).await;
        boxed::spawn(forward(client, host.clone(), path.clone()));
    }
}

async fn forward(mut client: TcpStream, host: String, path: String) {
    let turn = CONNECTING.acquire().await;
    let task = api_client::upgrade(&host, &path, TIMEOUT).await;
    drop(turn);
    match task {
        Ok(mut task) => {
            let _ = client.set_nodelay(true);
            let _ = tokio::io::copy_bidirectional(&mut client, &mut task).await;
        }
        Err(error) => eprintln!("pontoon: {error:#}"),
    }
}

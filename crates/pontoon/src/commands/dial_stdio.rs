//! `pontoon dial-stdio`: what `-H ssh://` runs on the daemon's host.

use anyhow::Result;
use clap::{ArgMatches, Command};
use tokio::io::{AsyncWriteExt as _, copy, split, stdin, stdout};

use super::client::{local_host, local_host_arg};

pub fn command() -> Command {
    Command::new("dial-stdio")
        .about("Connect standard input and output to the daemon")
        .hide(true)
        .arg(local_host_arg())
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let copied = runtime.block_on(async {
        let (mut from_daemon, mut to_daemon) =
            split(api_client::connect(&local_host(matches)).await?);
        boxed::spawn(async move {
            let _ = copy(&mut stdin(), &mut to_daemon).await;
            to_daemon.shutdown().await
        });
        copy(&mut from_daemon, &mut stdout()).await?;
        Ok(())
    });
    // A read of standard input cannot be cancelled.
    runtime.shutdown_background();
    copied
}

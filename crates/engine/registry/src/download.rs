//! Fetches a file from any web server, through the registries' proxies: for `ADD` and for remote build contexts.

use std::path::Path;

use reqwest::header::{CONTENT_DISPOSITION, LAST_MODIFIED};
use reqwest::{Client, Url};
use tokio::io::AsyncWriteExt as _;
use trust::Servers;

use crate::{Error, Result, Settings};

pub struct Download {
    /// The file's name, by its URL or else by its server.
    pub name: Option<String>,
    /// The header `Last-Modified`.
    pub modified: Option<String>,
}

impl Settings {
    /// Writes the answer to a new file that only its owner can read.
    pub async fn download(&self, url: &str, path: &Path) -> Result<Download> {
        // The URL may have a password or a token, so errors name only its host.
        let url = Url::parse(url).map_err(|error| Error::Fatal(format!("invalid URL: {error}")))?;
        let host = url.host_str().unwrap_or_default().to_owned();
        let failed = |why: &dyn std::fmt::Display| {
            Error::Fatal(format!("cannot download from {host}: {why}"))
        };
        let broken = |error: reqwest::Error| {
            let error = error.without_url();
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| {
                error.source()
            });
            failed(&Vec::from_iter(causes.map(ToString::to_string)).join(": "))
        };
        let tls = trust::client(&Servers::InFilesOrSystem(Vec::new()), None)
            .map_err(|why| failed(&why))?;
        let client = Client::builder()
            .user_agent(concat!("pontoon/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(self.idle_timeout)
            .read_timeout(self.idle_timeout)
            .proxy(self.proxies.chooser()?)
            .tls_backend_preconfigured(tls)
            .build();
        let sent = client.map_err(broken)?.get(url.clone()).send().await;
        let mut answer = sent
            .and_then(reqwest::Response::error_for_status)
            .map_err(broken)?;
        let header = |name| Some(answer.headers().get(name)?.to_str().ok()?.to_owned());
        let download = Download {
            name: file_name(&url, header(CONTENT_DISPOSITION).as_deref()),
            modified: header(LAST_MODIFIED),
        };
        let mut options = tokio::fs::File::options();
        let created = options.write(true).create_new(true).mode(0o600).open(path);
        let mut file = created.await.map_err(|why| failed(&why))?;
        while let Some(chunk) = answer.chunk().await.map_err(broken)? {
            file.write_all(&chunk).await.map_err(|why| failed(&why))?;
        }
        file.flush().await.map_err(|why| failed(&why))?;
        Ok(download)
    }
}

fn file_name(url: &Url, disposition: Option<&str>) -> Option<String> {
    let path = percent_encoding::percent_decode_str(url.path()).decode_utf8_lossy();
    let offered = disposition.and_then(|text| text.split_once("filename="));
    let offered = offered.and_then(|(_, rest)| rest.split(';').next());
    let paths = [
        Some(&*path),
        offered.map(|name| name.trim().trim_matches('"')),
    ];
    let mut names = paths
        .into_iter()
        .flatten()
        .filter_map(|path| path.rsplit('/').next());
    names
        .find(|name| !matches!(*name, "" | "." | ".."))
        .map(str::to_owned)
}

//! HTTP requests to the first of several servers that can serve them.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Client, Method, StatusCode, Url};

use crate::{Error, Location, Login, Options, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Http {
    client: Client,
    login: Option<Login>,
    servers: Vec<Url>,
    /// Place in `servers` of the one to try first.
    first: AtomicUsize,
}

pub(crate) struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Http {
    /// `path`: what the paths of all requests begin with, such as `/v1/`.
    pub fn new(location: &Location, options: &Options, path: &str) -> Result<Self> {
        let mut client = Client::builder()
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT);
        if let Some(files) = &options.tls {
            client = client.tls_backend_preconfigured(files.client().map_err(Error::Refused)?);
        }
        if let Some(token) = &options.token {
            let value = HeaderValue::from_str(&format!("Bearer {}", token.0));
            let mut value =
                value.map_err(|_| Error::Refused("the token has invalid characters".into()))?;
            value.set_sensitive(true);
            client = client.default_headers(HeaderMap::from_iter([(AUTHORIZATION, value)]));
        }
        let scheme = if options.tls.is_some() {
            "https"
        } else {
            "http"
        };
        let url = |server: &String| Url::parse(&format!("{scheme}://{server}{path}"));
        let servers: Result<Vec<_>, _> = location.servers.iter().map(url).collect();
        Ok(Self {
            client: client.build().map_err(|e| Error::Refused(e.to_string()))?,
            login: options.login.clone(),
            servers: servers.map_err(|e| Error::Refused(format!("{location}: {e}")))?,
            first: AtomicUsize::new(0),
        })
    }

    /// Sends a request. `poll`: how long the server may wait for a change before it answers.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
        poll: Duration,
    ) -> Result<Answer> {
        let first = self.first.load(Relaxed);
        let mut last = Error::Unavailable("no servers".to_owned());
        for place in first..first + self.servers.len() {
            let url = &self.servers[place % self.servers.len()];
            let url = url
                .join(path)
                .map_err(|e| Error::Refused(format!("{path}: {e}")))?;
            let request = self.client.request(method.clone(), url);
            let mut request = request.timeout(REQUEST_TIMEOUT + poll);
            if let Some(login) = &self.login {
                request = request.basic_auth(&login.user, Some(&login.password));
            }
            if let Some(body) = &body {
                // etcd reads only a form, and Consul ignores the type.
                request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
                request = request.body(body.clone());
            }
            match request.send().await {
                // It may have lost the other servers, while another one has not.
                Ok(response) if response.status().is_server_error() => {
                    self.first.store(place + 1, Relaxed);
                    let answer = Answer::read(response).await?;
                    let is_untouched =
                        method == Method::GET || answer.body.ends_with(b"No known Consul servers");
                    if !is_untouched || place + 1 == first + self.servers.len() {
                        return Ok(answer);
                    }
                    last =
                        Error::Unavailable(String::from_utf8_lossy(&answer.body).trim().to_owned());
                }
                Ok(response) => {
                    self.first.store(place, Relaxed);
                    return Answer::read(response).await;
                }
                Err(error) => {
                    last = unavailable(&error);
                    if !error.is_connect() {
                        // The server may have done what was asked: the next request goes to another one.
                        self.first.store(place + 1, Relaxed);
                        break;
                    }
                }
            }
        }
        Err(last)
    }
}

impl Answer {
    async fn read(response: reqwest::Response) -> Result<Self> {
        Ok(Self {
            status: response.status(),
            headers: response.headers().clone(),
            body: response
                .bytes()
                .await
                .map_err(|e| unavailable(&e))?
                .to_vec(),
        })
    }

    /// A header's value, if it is a number.
    pub fn number(&self, header: &str) -> Option<u64> {
        self.headers.get(header)?.to_str().ok()?.parse().ok()
    }
}

fn unavailable(error: &reqwest::Error) -> Error {
    let mut reason: &dyn std::error::Error = error;
    while let Some(source) = reason.source() {
        reason = source;
    }
    Error::Unavailable(reason.to_string())
}

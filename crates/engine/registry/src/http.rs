//! Requests to one registry: authentication, timeouts, bounded answers.

use std::time::{Duration, Instant};

use reqwest::header::WWW_AUTHENTICATE;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode, Url};
use tokio::sync::Mutex;

use crate::auth::{Challenge, Credentials, Token, TokenAnswer, challenge, lacks_scope};
use crate::endpoint::{Endpoint, Settings};
use crate::{Error, Result};

/// Limit for answers that are read into memory: Docker's for manifests.
pub(crate) const ANSWER_LIMIT: usize = 4 << 20;

/// The name under which token servers know this client.
const CLIENT_ID: &str = "docker";

/// A connection to one endpoint of a registry.
pub(crate) struct Http {
    client: Client,
    url: String,
    credentials: Credentials,
    challenge: Challenge,
    /// `repository:library/busybox:pull`; empty for a login.
    scopes: Vec<String>,
    token: Mutex<Option<Token>>,
    idle_timeout: Duration,
}

impl Http {
    /// For requests without authentication.
    pub fn new(
        settings: &Settings,
        endpoint: &Endpoint,
        credentials: &Credentials,
        scopes: Vec<String>,
    ) -> Result<Self> {
        Ok(Self {
            client: settings.client(endpoint)?,
            url: endpoint.url.clone(),
            credentials: credentials.clone(),
            challenge: Challenge::None,
            scopes,
            token: Mutex::default(),
            idle_timeout: settings.idle_timeout,
        })
    }

    /// Connects, and asks how to authenticate. `Error::Temporary` means that the endpoint cannot be reached like this.
    pub async fn connect(
        settings: &Settings,
        endpoint: &Endpoint,
        credentials: &Credentials,
        scopes: Vec<String>,
    ) -> Result<Self> {
        let mut http = Self::new(settings, endpoint, credentials, scopes)?;
        let answer = http.answer(http.request(Method::GET, "/v2/")?).await?;
        match answer.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED => {
                http.challenge = challenge(challenges(&answer));
            }
            _ => return Err(http.failure(answer).await),
        }
        Ok(http)
    }

    /// A request for a path of this registry, or for a URL that it gave us: an upload's `Location`.
    pub fn request(&self, method: Method, path: &str) -> Result<RequestBuilder> {
        let base = Url::parse(&self.url).and_then(|url| url.join(path));
        let url = base.map_err(|error| Error::Fatal(format!("invalid URL {path:?}: {error}")))?;
        Ok(self.client.request(method, url))
    }

    /// How long an upload may make no progress. Registries store the whole blob before they answer.
    pub fn upload_timeout(&self) -> Duration {
        self.idle_timeout * 4
    }

    /// Sends a request with authorization. An answer that is no success becomes an error.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response> {
        let again = request.try_clone();
        let mut answer = self.answer(self.authorize(request).await?).await?;
        // The token has expired early, or was for something else.
        if answer.status() == StatusCode::UNAUTHORIZED
            && matches!(self.challenge, Challenge::Bearer { .. })
            && let Some(request) = again
        {
            *self.token.lock().await = None;
            answer = self.answer(self.authorize(request).await?).await?;
        }
        match answer.status().is_success() {
            true => Ok(answer),
            false => Err(self.failure(answer).await),
        }
    }

    /// Checks the user's password. Returns a token that can take its place, if the registry has such tokens.
    pub async fn log_in(&self) -> Result<String> {
        let mut identity = String::new();
        if let Challenge::Bearer { realm, service } = &self.challenge {
            let answer = self.ask_for_token(realm, service, true).await?;
            *self.token.lock().await = answer.token(Instant::now());
            identity = answer.refresh_token;
        }
        let request = self.request(Method::GET, "/v2/")?;
        let answer = self.answer(self.authorize(request).await?).await?;
        match answer.status() {
            status if status.is_success() => Ok(identity),
            status => Err(Error::Fatal(format!(
                "login attempt to {} failed with status: {status}",
                answer.url()
            ))),
        }
    }

    async fn authorize(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        let credentials = &self.credentials;
        match &self.challenge {
            Challenge::None => Ok(request),
            Challenge::Basic if credentials.username.is_empty() => {
                let request = request.build().map_err(|e| Error::Fatal(e.to_string()))?;
                Err(Error::Fatal(format!(
                    "{} {:?}: no basic auth credentials",
                    request.method(),
                    request.url().as_str()
                )))
            }
            Challenge::Basic => {
                Ok(request.basic_auth(&credentials.username, Some(&credentials.password)))
            }
            Challenge::Bearer { realm, service } => {
                let mut token = self.token.lock().await;
                let now = Instant::now();
                let text = match token.as_ref().filter(|token| token.expires > now) {
                    _ if !credentials.registry_token.is_empty() => {
                        credentials.registry_token.clone()
                    }
                    Some(token) => token.text.clone(),
                    None => {
                        let answer = self.ask_for_token(realm, service, false).await?;
                        let none = || {
                            Error::Fatal(
                                "authorization server did not include a token in the response"
                                    .into(),
                            )
                        };
                        let new = answer.token(now).ok_or_else(none)?;
                        token.insert(new).text.clone()
                    }
                };
                Ok(request.bearer_auth(text))
            }
        }
    }

    /// Gets a token for our scopes. `refresh` also asks for a token that can take the password's place from then on.
    async fn ask_for_token(
        &self,
        realm: &str,
        service: &str,
        refresh: bool,
    ) -> Result<TokenAnswer> {
        let credentials = &self.credentials;
        let mut url = Url::parse(realm).map_err(|error| {
            Error::Fatal(format!("invalid token auth challenge realm: {error}"))
        })?;
        let mut parameters = vec![("service", service.to_owned())];
        let scopes = self.scopes.iter();
        let request = if credentials.identity_token.is_empty() {
            parameters.extend(scopes.map(|scope| ("scope", scope.clone())));
            if !credentials.username.is_empty() {
                parameters.push(("account", credentials.username.clone()));
            }
            if refresh {
                parameters.push(("offline_token", "true".into()));
                parameters.push(("client_id", CLIENT_ID.into()));
            }
            url.query_pairs_mut().extend_pairs(parameters);
            let request = self.client.get(url);
            match credentials.username.is_empty() {
                true => request,
                false => request.basic_auth(&credentials.username, Some(&credentials.password)),
            }
        } else {
            let scopes: Vec<&str> = scopes.map(String::as_str).collect();
            parameters.push(("scope", scopes.join(" ")));
            parameters.push(("grant_type", "refresh_token".into()));
            parameters.push(("client_id", CLIENT_ID.into()));
            parameters.push(("refresh_token", credentials.identity_token.clone()));
            let mut form = Url::parse("form:").map_err(|e| Error::Fatal(e.to_string()))?;
            form.query_pairs_mut().extend_pairs(parameters);
            self.client
                .post(url)
                .header("content-type", "application/x-www-form-urlencoded")
                .body(form.query().unwrap_or_default().to_owned())
        };
        let answer = self.answer(request).await?;
        match answer.status().is_success() {
            true => {
                let body = self.body(answer, ANSWER_LIMIT).await?;
                let failed =
                    |error| Error::Fatal(format!("unable to decode token response: {error}"));
                engine_types::from_json(&body).map_err(failed)
            }
            // Docker Hub says here that a user's password is wrong.
            false => Err(self.failure(answer).await),
        }
    }

    /// Sends a request, and waits for the head of its answer.
    async fn answer(&self, request: RequestBuilder) -> Result<Response> {
        let (client, request) = request.build_split();
        let request = request.map_err(|error| Error::Fatal(error.to_string()))?;
        let method = match request.method().as_str() {
            // As in Go's errors: `Get "https://…"`.
            "GET" => "Get",
            "HEAD" => "Head",
            "POST" => "Post",
            "PUT" => "Put",
            "PATCH" => "Patch",
            _ => "Request",
        };
        let url = request.url().to_string();
        // An upload takes as long as it takes; its sender notices when it stalls.
        let is_upload = request.body().is_some_and(|body| body.as_bytes().is_none());
        let sent = client.execute(request);
        let answer = if is_upload {
            sent.await
        } else {
            match tokio::time::timeout(self.idle_timeout, sent).await {
                Ok(answer) => answer,
                Err(_) => {
                    return Err(Error::Temporary(format!(
                        "{method} {url:?}: net/http: timeout awaiting response headers"
                    )));
                }
            }
        };
        answer.map_err(|error| Error::from_transport(method, &url, &error))
    }

    /// The next part of an answer's body.
    pub async fn chunk(&self, answer: &mut Response) -> Result<Option<bytes::Bytes>> {
        match tokio::time::timeout(self.idle_timeout, answer.chunk()).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(_)) => Err(Error::Temporary("unexpected EOF".into())),
            Err(_) => Err(Error::Temporary(format!(
                "the registry sent nothing for {} seconds",
                self.idle_timeout.as_secs()
            ))),
        }
    }

    pub async fn body(&self, mut answer: Response, limit: usize) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk(&mut answer).await? {
            if body.len() + chunk.len() > limit {
                let url = answer.url();
                return Err(Error::Fatal(format!(
                    "the answer from {url} is longer than {limit} bytes"
                )));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    async fn failure(&self, answer: Response) -> Error {
        if lacks_scope(challenges(&answer)) {
            return Error::denied();
        }
        let status = answer.status();
        // Without its text, the status says enough.
        let body = self.body(answer, 64 << 10).await.unwrap_or_default();
        Error::from_answer(status, &body)
    }
}

fn challenges(answer: &Response) -> impl Iterator<Item = &str> {
    let headers = answer.headers().get_all(WWW_AUTHENTICATE);
    headers.iter().filter_map(|value| value.to_str().ok())
}

//! Requests to one registry: redirects, retries, timeouts, bounded answers.

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use reqwest::{Client, Method, Request, RequestBuilder, Response, StatusCode, Url};
use retry::Backoff;

use crate::auth::{Credentials, challenge, lacks_scope};
use crate::endpoint::{Endpoint, Settings};
use crate::tokens::{Authorizer, Transport};
use crate::{Error, Result};

/// Limit for answers that are read into memory: Docker's for manifests.
pub(crate) const ANSWER_LIMIT: usize = 4 << 20;

const REDIRECTS: usize = 10;
const BUSY_RETRIES: u32 = 3;
/// The pauses between attempts at a busy registry that names no time.
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));
/// A registry that asks for a longer pause is not waited for: rate limits last hours.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// A connection to one endpoint of a registry.
pub(crate) struct Http {
    client: Client,
    endpoint: Endpoint,
    authorizer: Authorizer,
    idle_timeout: Duration,
}

impl Http {
    pub fn new(
        settings: &Settings,
        endpoint: &Endpoint,
        credentials: &Credentials,
        scopes: Vec<String>,
    ) -> Result<Self> {
        Ok(Self {
            client: settings.client(endpoint)?,
            endpoint: endpoint.clone(),
            authorizer: Authorizer::new(&endpoint.url("/")?, credentials, scopes),
            idle_timeout: settings.idle_timeout,
        })
    }

    /// Connects, and asks how to authenticate. `Error::Temporary` means that the endpoint cannot be reached like this. Any
    /// answer will do: some registries have nothing at `/v2/`.
    pub async fn connect(
        settings: &Settings,
        endpoint: &Endpoint,
        credentials: &Credentials,
        scopes: Vec<String>,
    ) -> Result<Self> {
        let mut http = Self::new(settings, endpoint, credentials, scopes)?;
        let ping = build(http.at(Method::GET, "/v2/")?)?;
        let was_plain = ping.url().scheme() == "http";
        let answer = http.follow(ping).await?;
        if was_plain || answer.url().scheme() == "https" {
            http.authorizer.trust(answer.url());
        }
        if answer.status() == StatusCode::UNAUTHORIZED {
            let challenge = challenge(challenges(&answer));
            http.authorizer.learn(answer.url(), challenge).await;
        }
        Ok(http)
    }

    /// A request for a path of this registry.
    pub fn at(&self, method: Method, path: &str) -> Result<RequestBuilder> {
        Ok(self.request(method, self.endpoint.url(path)?))
    }

    pub fn request(&self, method: Method, url: Url) -> RequestBuilder {
        self.client.request(method, url)
    }

    /// How long a registry may work before it answers. It stores a whole upload first, and a cache
    /// or a scanner fetches the whole image.
    pub fn work_timeout(&self) -> Duration {
        self.idle_timeout * 20
    }

    /// [`Self::send_once`], repeated while the registry is busy. A mirror is not waited for.
    pub async fn send(&self, mut request: RequestBuilder) -> Result<Response> {
        if self.endpoint.is_mirror {
            return self.send_once(request, None).await;
        }
        let mut backoff = BUSY_BACKOFF;
        for _ in 0..BUSY_RETRIES {
            let Some(again) = request.try_clone() else {
                break;
            };
            match self.send_once(request, None).await {
                Err(Error::Busy { pause: asked, .. }) => {
                    tokio::time::sleep(asked.unwrap_or(backoff.pause())).await;
                }
                done => return done,
            }
            request = again;
        }
        self.send_once(request, None).await
    }

    /// Sends a request and follows redirects, with the authorization that each server wants. An answer that is no success
    /// becomes an error.
    pub async fn send_once(
        &self,
        request: RequestBuilder,
        scope: Option<&str>,
    ) -> Result<Response> {
        let answer = self.authorized(build(request)?, scope).await?;
        self.success(answer).await
    }

    /// [`Self::send_once`] for a request that has its authorization already.
    pub async fn send_as_it_is(&self, request: RequestBuilder) -> Result<Response> {
        let answer = self.follow(build(request)?).await?;
        self.success(answer).await
    }

    /// Checks the user's password. Returns a token that can take its place, if the registry has such tokens.
    pub async fn log_in(&self) -> Result<String> {
        let identity = self.authorizer.identity_token(self).await?;
        let request = build(self.at(Method::GET, "/v2/")?)?;
        let answer = self.authorized(request, None).await?;
        match answer.status() {
            status if status.is_success() => Ok(identity),
            status => Err(Error::Fatal(format!(
                "login attempt to {} failed with status: {status}",
                shown(answer.url())
            ))),
        }
    }

    pub async fn scoped_token(&self) -> Result<Option<String>> {
        self.authorizer.scoped_token(self).await
    }

    async fn authorized(&self, mut request: Request, scope: Option<&str>) -> Result<Response> {
        let path = request.url().path();
        let is_content = path.contains("/manifests/")
            || path.contains("/blobs/")
            || request.method() == Method::PUT;
        let timeout = if is_content {
            self.work_timeout()
        } else {
            self.idle_timeout
        };
        let mut was_refused = false;
        for _ in 0..=2 * REDIRECTS {
            let again = request.try_clone();
            let target = (&request.method().clone(), &request.url().clone());
            let plain = RequestBuilder::from_parts(self.client.clone(), request);
            let authorized = self
                .authorizer
                .authorize(self, plain, target, scope)
                .await?;
            let answer = self.exchange(build(authorized)?, timeout).await?;
            let is_refused = answer.status() == StatusCode::UNAUTHORIZED;
            let next = if is_refused && !was_refused {
                let challenge = challenge(challenges(&answer));
                let has_hope = self.authorizer.learn(answer.url(), challenge).await;
                again.filter(|_| has_hope)
            } else {
                redirected(again, &answer)
            };
            match next {
                Some(next) => (request, was_refused) = (next, is_refused),
                None => return Ok(answer),
            }
        }
        Err(endless_redirects())
    }

    async fn follow(&self, mut request: Request) -> Result<Response> {
        for _ in 0..=REDIRECTS {
            // A body for a token server has a secret.
            let again = request.try_clone().filter(|again| again.body().is_none());
            let answer = self.exchange(request, self.idle_timeout).await?;
            match redirected(again, &answer) {
                Some(next) => request = next,
                None => return Ok(answer),
            }
        }
        Err(endless_redirects())
    }

    /// Sends a request, and waits for the head of its answer.
    async fn exchange(&self, request: Request, timeout: Duration) -> Result<Response> {
        let method = match request.method().as_str() {
            // As in Go's errors: `Get "https://…"`.
            "GET" => "Get",
            "HEAD" => "Head",
            "POST" => "Post",
            "PUT" => "Put",
            "PATCH" => "Patch",
            _ => "Request",
        };
        let url = shown(request.url());
        let timeout = match method {
            // An upload takes as long as it takes; its sender notices when it stalls.
            "Patch" => Duration::MAX,
            _ => timeout,
        };
        match tokio::time::timeout(timeout, self.client.execute(request)).await {
            Ok(answer) => answer.map_err(|error| Error::from_transport(method, &url, &error)),
            Err(_) => Err(Error::Temporary(format!(
                "{method} {url:?}: net/http: timeout awaiting response headers"
            ))),
        }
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
                let url = shown(answer.url());
                return Err(Error::Fatal(format!(
                    "the answer from {url} is longer than {limit} bytes"
                )));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    async fn success(&self, answer: Response) -> Result<Response> {
        let status = answer.status();
        if status.is_success() {
            return Ok(answer);
        }
        if lacks_scope(challenges(&answer)) {
            return Err(Error::denied());
        }
        let pause = answer.headers().get(RETRY_AFTER);
        let pause = pause.and_then(|seconds| seconds.to_str().ok()?.parse().ok());
        let pause = pause.map(Duration::from_secs);
        // Without its text, the status says enough.
        let body = self.body(answer, 64 << 10).await.unwrap_or_default();
        let error = Error::from_answer(status, &body);
        let is_busy = matches!(status.as_u16(), 408 | 429 | 500 | 502..=504);
        if is_busy && pause.is_none_or(|pause| pause <= LONGEST_PAUSE) {
            let message = error.to_string();
            return Err(Error::Busy { message, pause });
        }
        Err(error)
    }
}

impl Transport for Http {
    fn request(&self, method: Method, url: Url) -> RequestBuilder {
        self.request(method, url)
    }

    async fn fetch(&self, request: RequestBuilder) -> Result<Vec<u8>> {
        let answer = self.send_as_it_is(request).await?;
        self.body(answer, ANSWER_LIMIT).await
    }
}

fn build(request: RequestBuilder) -> Result<Request> {
    let invalid = |error: reqwest::Error| Error::Fatal(error.without_url().to_string());
    request.build().map_err(invalid)
}

/// The request that a redirect asks for.
fn redirected(request: Option<Request>, answer: &Response) -> Option<Request> {
    let mut request = request.filter(|_| answer.status().is_redirection())?;
    let location = answer.headers().get(LOCATION)?.to_str().ok()?;
    let url = answer.url().join(location).ok()?;
    if url.origin() != request.url().origin() {
        request.headers_mut().remove(AUTHORIZATION);
    }
    *request.url_mut() = url;
    Some(request)
}

fn endless_redirects() -> Error {
    Error::Fatal("the registry's redirects do not end".into())
}

/// A URL without its query, which may be the key to a blob.
fn shown(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

fn challenges(answer: &Response) -> impl Iterator<Item = &str> {
    let headers = answer.headers().get_all(WWW_AUTHENTICATE);
    headers.iter().filter_map(|value| value.to_str().ok())
}

//! Authorizes requests: with the user's password, or with tokens that it gets for them.

use std::collections::HashMap;
use std::time::Instant;

use reqwest::{Method, RequestBuilder, Url};
use tokio::sync::Mutex;

use crate::auth::{Challenge, Credentials, Token, TokenAnswer};
use crate::{Error, Result};

/// The name under which token servers know this client.
const CLIENT_ID: &str = "docker";
/// Limit for the servers and the tokens that are remembered.
const REMEMBERED: usize = 64;

/// Carries requests to a token server.
pub(crate) trait Transport {
    fn request(&self, method: Method, url: Url) -> RequestBuilder;
    /// Sends a request without adding an authorization, and returns the answer's body.
    async fn fetch(&self, request: RequestBuilder) -> Result<Vec<u8>>;
}

/// How the servers of one registry authenticate. A server is known by its origin: scheme, host and port.
pub(crate) struct Authorizer {
    credentials: Credentials,
    /// The servers that may see the user's credentials: the registry, and the one that it redirects `/v2/` to.
    trusted: Vec<String>,
    /// `repository:library/busybox:pull`; empty for a login.
    scopes: Vec<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    challenges: HashMap<String, Challenge>,
    /// By server and scopes.
    tokens: HashMap<(String, Vec<String>), Token>,
}

fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

impl Authorizer {
    pub fn new(registry: &Url, credentials: &Credentials, scopes: Vec<String>) -> Self {
        Self {
            credentials: credentials.clone(),
            trusted: vec![origin(registry)],
            scopes,
            state: Mutex::default(),
        }
    }

    pub fn trust(&mut self, url: &Url) {
        self.trusted.push(origin(url));
    }

    /// Takes note of a server's challenge. Returns whether a request that it has refused may succeed now.
    pub async fn learn(&self, url: &Url, challenge: Challenge) -> bool {
        let (server, mut state) = (origin(url), self.state.lock().await);
        if challenge == Challenge::None || state.challenges.len() >= REMEMBERED {
            return false;
        }
        // The token has expired early, or was for something else.
        state.tokens.retain(|(other, _), _| *other != server);
        let is_bearer = matches!(challenge, Challenge::Bearer { .. });
        let is_trusted = self.trusted.contains(&server);
        let is_new = state.challenges.insert(server, challenge).is_none();
        is_bearer || is_new && is_trusted
    }

    /// Adds the authorization that the server at `url` wants. A token also covers `more_scope`.
    pub async fn authorize(
        &self,
        http: &impl Transport,
        request: RequestBuilder,
        (method, url): (&Method, &Url),
        more_scope: Option<&str>,
    ) -> Result<RequestBuilder> {
        let (server, nobody) = (origin(url), Credentials::default());
        let is_trusted = self.trusted.contains(&server);
        let credentials = if is_trusted {
            &self.credentials
        } else {
            &nobody
        };
        // Held while a token is fetched, so that the other layers wait for it.
        let mut state = self.state.lock().await;
        let (realm, service, scope) = match state.challenges.get(&server) {
            Some(Challenge::Bearer { .. }) if !credentials.registry_token.is_empty() => {
                return Ok(request.bearer_auth(&credentials.registry_token));
            }
            Some(Challenge::Bearer {
                realm,
                service,
                scope,
            }) => (realm, service, scope),
            Some(Challenge::Basic) if !credentials.username.is_empty() => {
                return Ok(request.basic_auth(&credentials.username, Some(&credentials.password)));
            }
            Some(Challenge::Basic) if is_trusted => {
                return Err(Error::Fatal(format!(
                    "{method} \"{server}{}\": no basic auth credentials",
                    url.path()
                )));
            }
            _ => return Ok(request),
        };
        let mut scopes = self.scopes.clone();
        scopes.extend(more_scope.map(str::to_owned));
        // After a redirect, the repository may have another name.
        if server != self.trusted[0] && !scope.is_empty() && !scopes.contains(scope) {
            scopes.push(scope.clone());
        }
        let (key, now) = ((server, scopes), Instant::now());
        if let Some(token) = state.tokens.get(&key).filter(|token| token.expires > now) {
            return Ok(request.bearer_auth(&token.text));
        }
        let answer = ask(http, credentials, (realm, service), &key.1, false).await?;
        let token = answer.token(now)?;
        let request = request.bearer_auth(&token.text);
        if state.tokens.len() >= REMEMBERED {
            state.tokens.clear();
        }
        state.tokens.insert(key, token);
        Ok(request)
    }

    /// Asks for a short-lived token for this authorizer's scopes. Returns `None` if the registry issues none.
    pub async fn scoped_token(&self, http: &impl Transport) -> Result<Option<String>> {
        // A token of the user's cannot be traded for a narrower one.
        if !self.credentials.registry_token.is_empty() {
            return Ok(None);
        }
        let state = self.state.lock().await;
        let server = self.trusted.last().cloned().unwrap_or_default();
        let Some(Challenge::Bearer { realm, service, .. }) = state.challenges.get(&server) else {
            return Ok(None);
        };
        let answer = ask(
            http,
            &self.credentials,
            (realm, service),
            &self.scopes,
            false,
        )
        .await?;
        let token = answer.token(Instant::now())?.text;
        Ok((!self.credentials.are_in(&token)).then_some(token))
    }

    /// Asks for a token that can take the place of the user's password. Empty if the registry has none.
    pub async fn identity_token(&self, http: &impl Transport) -> Result<String> {
        let mut state = self.state.lock().await;
        let server = self.trusted.last().cloned().unwrap_or_default();
        let Some(Challenge::Bearer { realm, service, .. }) = state.challenges.get(&server) else {
            return Ok(String::new());
        };
        let answer = ask(http, &self.credentials, (realm, service), &[], true).await?;
        let token = answer.token(Instant::now())?;
        state.tokens.insert((server, Vec::new()), token);
        Ok(answer.refresh_token)
    }
}

/// Gets a token for `scopes`. `refresh` also asks for a token that can take the password's place from then on.
async fn ask(
    http: &impl Transport,
    credentials: &Credentials,
    (realm, service): (&str, &str),
    scopes: &[String],
    refresh: bool,
) -> Result<TokenAnswer> {
    let invalid = |error| Error::Fatal(format!("invalid token auth challenge realm: {error}"));
    let mut url = Url::parse(realm).map_err(invalid)?;
    let mut parameters = vec![("service", service.to_owned())];
    let request = if credentials.identity_token.is_empty() {
        parameters.extend(scopes.iter().map(|scope| ("scope", scope.clone())));
        if !credentials.username.is_empty() {
            parameters.push(("account", credentials.username.clone()));
        }
        if refresh {
            parameters.push(("offline_token", "true".into()));
            parameters.push(("client_id", CLIENT_ID.into()));
        }
        url.query_pairs_mut().extend_pairs(parameters);
        let request = http.request(Method::GET, url);
        match credentials.username.as_str() {
            "" => request,
            name => request.basic_auth(name, Some(&credentials.password)),
        }
    } else {
        parameters.push(("scope", scopes.join(" ")));
        parameters.push(("grant_type", "refresh_token".into()));
        parameters.push(("client_id", CLIENT_ID.into()));
        parameters.push(("refresh_token", credentials.identity_token.clone()));
        let mut form = Url::parse("form:").map_err(invalid)?;
        form.query_pairs_mut().extend_pairs(parameters);
        http.request(Method::POST, url)
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form.query().unwrap_or_default().to_owned())
    };
    // Docker Hub says here that a user's password is wrong.
    let body = http.fetch(request).await?;
    let failed = |error| Error::Fatal(format!("unable to decode token response: {error}"));
    engine_types::from_json(&body).map_err(failed)
}

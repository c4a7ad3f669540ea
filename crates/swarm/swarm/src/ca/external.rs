//! An external CA: signs certificates in place of the managers, over the HTTP API of cfssl, as with SwarmKit.
//!
//! Managers show it their own certificates, and accept its server's only if the swarm's root CA signed that one, too.

use std::time::Duration;

use admission::Throttle;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use swarm_wire::pb;
use tracing::{debug, warn};

use super::Error;
use super::cross_sign::{self, Extension};
use super::root::{RootCa, names, text};
use crate::certificate::{Leaf, Subject, issued_by};
use crate::tls::{self, Credentials};

/// How long one server may take. The next one is asked then.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ANSWER: usize = 256 << 10;
/// The profile of cfssl with which the next root CA is signed. It has to allow CA certificates.
const CA_PROFILE: &str = "CA";

/// The servers that sign for one root CA.
pub(crate) struct ExternalCa {
    root_pem: Vec<u8>,
    urls: Vec<String>,
    http: reqwest::Client,
}

#[derive(Serialize)]
struct SignRequest<'a> {
    hosts: Vec<&'a str>,
    certificate_request: &'a str,
    subject: RequestSubject<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    profile: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extensions: Vec<Extension>,
}

#[derive(Serialize)]
struct RequestSubject<'a> {
    #[serde(rename = "CN")]
    common_name: &'a str,
    names: Vec<Name<'a>>,
}

#[derive(Serialize)]
struct Name<'a> {
    #[serde(rename = "O")]
    organization: &'a str,
    #[serde(rename = "OU")]
    unit: &'a str,
}

#[derive(Deserialize)]
struct Answer {
    success: bool,
    result: Option<Signed>,
    #[serde(default)]
    errors: Vec<Problem>,
}

#[derive(Deserialize)]
struct Signed {
    certificate: String,
}

#[derive(Deserialize)]
struct Problem {
    message: String,
}

impl ExternalCa {
    /// Returns the servers that issue the certificates of a cluster's nodes now, or `None` if its managers do.
    pub fn of(cluster: &pb::Cluster, own: &Credentials) -> Result<Option<Self>, Error> {
        let root = cluster.root_ca.clone().unwrap_or_default();
        let next = root.root_rotation.as_ref().map(|next| &next.ca_cert);
        let spec = cluster
            .spec
            .as_ref()
            .and_then(|spec| spec.ca_config.as_ref());
        match spec {
            Some(spec) => Self::new(next.unwrap_or(&root.ca_cert), &root, spec, own),
            None => Ok(None),
        }
    }

    /// Returns the servers that sign for the root CA `root_pem`, or `None` if the cluster's spec has none. A server without a
    /// certificate belongs to the cluster's present root CA.
    pub fn new(
        root_pem: &[u8],
        root: &pb::RootCa,
        spec: &pb::CaConfig,
        own: &Credentials,
    ) -> Result<Option<Self>, Error> {
        let signs = |ca: &&pb::ExternalCa| match ca.ca_cert.is_empty() {
            true => is_same(&root.ca_cert, root_pem),
            false => is_same(&ca.ca_cert, root_pem),
        };
        let servers = spec.external_cas.iter().filter(signs);
        let urls: Vec<_> = servers.map(|ca| ca.url.clone()).collect();
        if urls.is_empty() {
            return Ok(None);
        }
        let mut roots = root.ca_cert.clone();
        roots.push(b'\n');
        roots.extend(root_pem);
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls::for_https(own, &roots)?)
            .https_only(true)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT)
            .build();
        Ok(Some(Self {
            root_pem: root_pem.to_vec(),
            urls,
            http: http.map_err(failed)?,
        }))
    }

    /// Issues a certificate for a node.
    pub async fn sign(&self, csr_pem: &[u8], subject: &Subject) -> Result<Vec<u8>, Error> {
        let request = SignRequest {
            hosts: names(&subject.role, &subject.node_id).collect(),
            certificate_request: text(csr_pem)?,
            subject: RequestSubject {
                common_name: &subject.node_id,
                names: vec![Name {
                    organization: &subject.cluster_id,
                    unit: &subject.role,
                }],
            },
            profile: "",
            extensions: Vec::new(),
        };
        let signed = self.send(&request).await?;
        self.check_issued(&signed, subject)
            .inspect_err(log_failure)?;
        Ok(signed)
    }

    fn check_issued(&self, signed: &[u8], subject: &Subject) -> Result<(), Error> {
        if Leaf::parse(signed)?.subject != *subject {
            return Err(failed("it issued a certificate with another CN, OU or O"));
        }
        if !issued_by(signed, &self.root_pem) {
            return Err(failed(
                "it issued a certificate without a valid signature of the root CA",
            ));
        }
        Ok(())
    }

    /// Returns the certificate of the next root CA, signed by this one.
    pub async fn cross_sign(&self, next: &RootCa) -> Result<Vec<u8>, Error> {
        let (csr, common_name, is_ca) = cross_sign::request(next)?;
        let request = SignRequest {
            hosts: Vec::new(),
            certificate_request: &csr,
            subject: RequestSubject {
                common_name: &common_name,
                names: Vec::new(),
            },
            profile: CA_PROFILE,
            extensions: vec![is_ca],
        };
        cross_sign::check(self.send(&request).await?, &next.cert_pem)
    }

    /// Connects to a server to see whether one can be used.
    pub async fn check(&self) -> Result<(), Error> {
        let mut failure = None;
        for url in &self.urls {
            match self.http.head(url).send().await {
                Ok(_) => return Ok(()),
                Err(error) => failure = Some(request_failed(error)),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Asks one server after the other until one signs.
    async fn send(&self, request: &SignRequest<'_>) -> Result<Vec<u8>, Error> {
        let body = serde_json::to_vec(request).map_err(failed)?;
        let mut failure = failed("it has no URL");
        for url in &self.urls {
            match self.post(url, body.clone()).await {
                Ok(certificate) => return Ok(certificate.into_bytes()),
                Err(error) => {
                    log_failure(&error);
                    failure = error;
                }
            }
        }
        Err(failure)
    }

    async fn post(&self, url: &str, body: Vec<u8>) -> Result<String, Error> {
        let request = self.http.post(url).body(body);
        let request = request.header("content-type", "application/json");
        let mut response = request.send().await.map_err(request_failed)?;
        let mut answer = Vec::new();
        while let Some(part) = response.chunk().await.map_err(request_failed)? {
            answer.extend_from_slice(&part);
            if answer.len() > MAX_ANSWER {
                return Err(failed("its answer is too long"));
            }
        }
        let answer: Answer = serde_json::from_slice(&answer)
            .map_err(|_| failed(format!("it answered {}", response.status())))?;
        match answer.result {
            Some(signed) if answer.success => Ok(signed.certificate),
            _ => {
                let problems = answer.errors.into_iter().map(|problem| problem.message);
                Err(failed(problems.collect::<Vec<_>>().join(", ")))
            }
        }
    }
}

/// Whether two PEM texts have the same first certificate.
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    let der = |pem| CertificateDer::from_pem_slice(pem).ok();
    one == other || der(one).is_some_and(|one| Some(one) == der(other))
}

/// Warns at most once a minute, because nodes repeat their requests.
fn log_failure(error: &Error) {
    static WARNING: Throttle = Throttle::new();
    if WARNING.is_due() {
        warn!(%error, "got no certificate from the external CA");
    } else {
        debug!(%error, "got no certificate from the external CA");
    }
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("external CA: {error}"))
}

/// Says why a request has failed: the error itself names only its URL.
fn request_failed(error: reqwest::Error) -> Error {
    let mut cause: &(dyn std::error::Error + 'static) = &error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    let server = error
        .url()
        .and_then(|url| url.host_str())
        .unwrap_or("server");
    let why = trust::why_refused(cause).unwrap_or_else(|| cause.to_string());
    failed(format!("{server}: {why}"))
}

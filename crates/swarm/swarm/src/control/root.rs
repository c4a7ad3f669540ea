//! Applies changes of the root CA in a cluster's spec. A different root CA starts a rotation.

use std::time::{Duration, SystemTime};

use swarm_wire::pb;
use tracing::warn;

use super::refusal::Refusal;
use crate::ca::external::{ExternalCa, is_same};
use crate::ca::root::RootCa;
use crate::certificate::Leaf;
use crate::tls::Live;

const MIN_EXPIRY: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the root CA with the spec's changes. The user asks for a new one with a certificate, whose key may be left to an external
/// CA, or with a new value of `force_rotate`. External CAs that are needed have to answer.
pub(super) async fn apply_spec(
    current: &pb::RootCa,
    spec: &pb::CaConfig,
    own: Option<&Live>,
) -> Result<pb::RootCa, Refusal> {
    let (cert, key) = (&spec.signing_ca_cert, &spec.signing_ca_key);
    if cert.is_empty() && !key.is_empty() {
        return Err(Refusal::invalid(
            "if a signing CA key is provided, the signing CA cert must also be provided",
        ));
    }
    let external = async |root_pem: &[u8], name: &str| {
        reachable(root_pem, current, spec, own)
            .await
            .ok_or_else(|| {
                Refusal::invalid(format!(
                    "there must be at least one valid, reachable external CA corresponding to the {name} CA certificate"
                ))
            })
    };
    let gives_key = !key.is_empty() && is_same(cert, &current.ca_cert);
    let signer = match current.ca_key.is_empty() && !gives_key {
        true => Some(external(&current.ca_cert, "current").await?),
        false => None,
    };
    let next = if !cert.is_empty() {
        let next = import(cert, key)?;
        if key.is_empty() {
            external(cert, "desired").await?;
        }
        next
    } else if spec.force_rotate == current.last_forced_rotation {
        if let Some(next) = &current.root_rotation
            && next.ca_key.is_empty()
        {
            external(&next.ca_cert, "next").await?;
        }
        return Ok(current.clone());
    } else {
        RootCa::create().map_err(invalid)?
    };

    let mut root = current.clone();
    root.last_forced_rotation = spec.force_rotate;
    if next.cert_pem == current.ca_cert {
        // The user wants to keep the present root CA: cancel the rotation. Certificates issued during it are valid under this root, too.
        root.ca_key = next.key_pem;
        root.root_rotation = None;
        return Ok(root);
    }
    if !next.key_pem.is_empty() && next.key_pem == current.ca_key {
        return Err(Refusal::invalid(
            "Cannot update to a cert with an identical key",
        ));
    }
    if let Some(rotation) = &mut root.root_rotation
        && rotation.ca_cert == next.cert_pem
    {
        rotation.ca_key = next.key_pem;
        return Ok(root);
    }
    let cross_signed = match signer {
        Some(_) if next.key_pem.is_empty() => {
            return Err(Refusal::invalid(
                "rotating from one external CA to a different external CA is not supported",
            ));
        }
        Some(external) => external.cross_sign(&next).await,
        None => {
            let old = RootCa {
                cert_pem: current.ca_cert.clone(),
                key_pem: current.ca_key.clone(),
            };
            old.cross_sign(&next.cert_pem)
        }
    };
    root.root_rotation = Some(pb::RootRotation {
        cross_signed_ca_cert: cross_signed.map_err(invalid)?,
        ca_cert: next.cert_pem,
        ca_key: next.key_pem,
    });
    Ok(root)
}

/// Returns the external CA for a root CA, if one of its servers can be reached.
async fn reachable(
    root_pem: &[u8],
    current: &pb::RootCa,
    spec: &pb::CaConfig,
    own: Option<&Live>,
) -> Option<ExternalCa> {
    let found = ExternalCa::new(root_pem, current, spec, &own?.get());
    let external = found.ok().flatten()?;
    match external.check().await {
        Ok(()) => Some(external),
        Err(error) => {
            warn!(%error, "no server of the external CA can be used");
            None
        }
    }
}

/// Checks and takes the user's own CA. An external CA keeps its key.
fn import(cert: &[u8], key: &[u8]) -> Result<RootCa, Refusal> {
    let leaf = Leaf::parse(cert)
        .map_err(|_| Refusal::invalid("could not parse the desired CA certificate"))?;
    if leaf.not_after < SystemTime::now() + MIN_EXPIRY {
        return Err(Refusal::invalid("CA certificate expires too soon"));
    }
    RootCa::import(cert, key).map_err(invalid)
}

fn invalid(error: crate::ca::Error) -> Refusal {
    Refusal::invalid(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn current() -> pb::RootCa {
        let root = RootCa::create().unwrap();
        pb::RootCa {
            ca_cert: root.cert_pem,
            ca_key: root.key_pem,
            ..Default::default()
        }
    }

    fn spec(cert: &[u8], key: &[u8], force_rotate: u64) -> pb::CaConfig {
        pb::CaConfig {
            signing_ca_cert: cert.into(),
            signing_ca_key: key.into(),
            force_rotate,
            ..Default::default()
        }
    }

    async fn apply(current: &pb::RootCa, spec: &pb::CaConfig) -> Result<pb::RootCa, Refusal> {
        apply_spec(current, spec, None).await
    }

    #[tokio::test]
    async fn force_rotate_or_a_new_certificate_starts_a_rotation() {
        let current = current();
        assert_eq!(apply(&current, &spec(b"", b"", 0)).await.unwrap(), current);
        let forced = apply(&current, &spec(b"", b"", 1)).await.unwrap();
        assert_eq!(
            (forced.last_forced_rotation, &forced.ca_cert),
            (1, &current.ca_cert)
        );
        let rotation = forced.root_rotation.clone().unwrap();
        assert_ne!(rotation.ca_cert, current.ca_cert);
        assert_eq!(
            apply(&forced, &spec(b"", b"", 1)).await.unwrap(),
            forced,
            "once"
        );

        let own = RootCa::create().unwrap();
        let mut untidy = b"\n".to_vec();
        untidy.extend(own.cert_pem.iter().chain(b"\n\n"));
        let given = apply(&forced, &spec(&untidy, &own.key_pem, 2))
            .await
            .unwrap();
        assert_eq!(given.root_rotation.clone().unwrap().ca_cert, own.cert_pem);
        assert_eq!(
            apply(&given, &spec(&own.cert_pem, &own.key_pem, 2))
                .await
                .unwrap(),
            given,
            "the same again"
        );
        let back = apply(&given, &spec(&current.ca_cert, &current.ca_key, 3))
            .await
            .unwrap();
        assert_eq!(back.root_rotation, None);
    }

    #[tokio::test]
    async fn invalid_cas_are_refused_with_docker_s_texts() {
        let (current, own) = (current(), RootCa::create().unwrap());
        let text = async |cert: &[u8], key: &[u8]| {
            let refused = apply(&current, &spec(cert, key, 1)).await;
            refused.unwrap_err().text
        };
        assert!(
            text(b"", &own.key_pem)
                .await
                .starts_with("if a signing CA key is provided")
        );
        assert!(
            text(&own.cert_pem, b"")
                .await
                .contains("external CA corresponding to the desired CA certificate")
        );
        assert_eq!(
            text(b"nothing", &own.key_pem).await,
            "could not parse the desired CA certificate"
        );
        assert!(
            text(&own.cert_pem, &current.ca_key)
                .await
                .contains("identical key")
                || text(&own.cert_pem, &current.ca_key)
                    .await
                    .contains("does not match")
        );
        let other = RootCa::create().unwrap();
        assert!(
            text(&own.cert_pem, &other.key_pem)
                .await
                .contains("does not match")
        );
    }
}

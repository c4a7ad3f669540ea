//! Signatures of requests to AWS, version 4.

use aws_lc_rs::hmac::{HMAC_SHA256, Key, Tag, sign};
use sha2::{Digest as _, Sha256};

pub struct Credentials {
    pub id: String,
    pub secret: String,
    /// Of temporary credentials.
    pub token: Option<String>,
}

pub const FORM: &str = "application/x-www-form-urlencoded";

/// Returns the headers of a POST request to `/`. `time` looks like `20150830T123600Z`.
pub fn headers(
    credentials: &Credentials,
    region: &str,
    service: &str,
    host: &str,
    time: &str,
    body: &str,
) -> Vec<(&'static str, String)> {
    // In alphabetical order, as they are signed.
    let mut headers = vec![
        ("content-type", FORM.to_owned()),
        ("host", host.to_owned()),
        ("x-amz-date", time.to_owned()),
    ];
    headers.extend(
        credentials
            .token
            .clone()
            .map(|token| ("x-amz-security-token", token)),
    );
    let names: Vec<&str> = headers.iter().map(|(name, _)| *name).collect();
    let names = names.join(";");
    let lines: String = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"))
        .collect();
    let request = format!(
        "POST\n/\n\n{lines}\n{names}\n{}",
        hex::encode(Sha256::digest(body))
    );
    let day = time.get(..8).unwrap_or_default();
    let scope = format!("{day}/{region}/{service}/aws4_request");
    let to_sign = format!(
        "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
        hex::encode(Sha256::digest(request))
    );
    let mac =
        |key: &[u8], text: &str| -> Tag { sign(&Key::new(HMAC_SHA256, key), text.as_bytes()) };
    let mut key = mac(format!("AWS4{}", credentials.secret).as_bytes(), day);
    for part in [region, service, "aws4_request"] {
        key = mac(key.as_ref(), part);
    }
    let signature = hex::encode(mac(key.as_ref(), &to_sign));
    let id = &credentials.id;
    headers.push((
        "authorization",
        format!(
            "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
        ),
    ));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The case `post-x-www-form-urlencoded` of AWS's test suite.
    #[test]
    fn signature_is_that_of_aws() {
        let credentials = Credentials {
            id: "AKIDEXAMPLE".into(),
            secret: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".into(),
            token: None,
        };
        let time = "20150830T123600Z";
        let headers = headers(
            &credentials,
            "us-east-1",
            "service",
            "example.amazonaws.com",
            time,
            "Param1=value1",
        );
        assert_eq!(
            headers.last().map(|(_, value)| value.as_str()),
            Some(
                "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
                 SignedHeaders=content-type;host;x-amz-date, \
                 Signature=ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a"
            )
        );
    }
}

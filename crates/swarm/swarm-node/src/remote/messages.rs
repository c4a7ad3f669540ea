//! Builds requests for nodes, and reads streamed answers.

use std::future::ready;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, header};
use axum::response::Response;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use encodings::percent;
use engine_types::{Error, Filters, Result};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use placement::inventory::Question;
use serde::Serialize;
use serde_json::{Value, json};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

const MAX_LINE: usize = 1 << 20;

pub fn inventory_target(question: &Question) -> Result<String> {
    let json = serde_json::to_vec(question).map_err(Error::system)?;
    let question = BASE64_URL_SAFE_NO_PAD.encode(json);
    Ok(format!("/pontoon/inventory?question={question}"))
}

pub fn filters_parameter(filters: &Filters) -> String {
    format!("filters={}", percent::encode(&json!(filters.0).to_string()))
}

pub fn post_json(body: &impl Serialize) -> Result<Request> {
    let mut request = Request::new(Body::from(
        engine_types::to_json_verbatim(body).map_err(Error::system)?,
    ));
    *request.method_mut() = Method::POST;
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(request)
}

/// Reads JSON lines until the body ends or is faulty.
pub fn lines(response: Response) -> BoxStream<'static, Value> {
    let chunks = response.into_body().into_data_stream();
    let reader = StreamReader::new(chunks.map_err(std::io::Error::other));
    FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_LINE))
        .map(|line| serde_json::from_str::<Value>(&line.ok()?).ok())
        .take_while(|value| ready(value.is_some()))
        .filter_map(ready)
        .boxed()
}

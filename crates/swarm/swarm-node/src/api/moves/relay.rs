//! Connects the sender of one volume or folder with its receiver, and tells the user how far they are.

use std::io;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use encodings::percent;
use engine_types::pontoon::MoveProgress;
use engine_types::{Error, Result};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;

use super::checks::Sending;
use crate::data::{Pass, Receipt};
use crate::node::Cluster;
use crate::remote::{lines, read_json};

/// The least time between two lines of progress.
const PAUSE: Duration = Duration::from_secs(2);

pub struct Reporter(mpsc::UnboundedSender<MoveProgress>);

impl Reporter {
    pub fn new(lines: mpsc::UnboundedSender<MoveProgress>) -> Self {
        Self(lines)
    }

    pub fn say(&self, status: String) {
        let _ = self.0.send(MoveProgress {
            status,
            ..MoveProgress::default()
        });
    }

    pub fn finish(&self, outcome: Result<String>) {
        let mut line = MoveProgress::default();
        match outcome {
            Ok(status) => {
                line.status = status;
                line.is_done = true;
            }
            Err(error) => line.error = error.message,
        }
        let _ = self.0.send(line);
    }

    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

pub struct Relay<'a> {
    sending: &'a Sending,
    to_name: &'a str,
    reporter: &'a Reporter,
    orders: mpsc::UnboundedSender<Pass>,
    receipts: BoxStream<'static, serde_json::Value>,
    passes: usize,
}

async fn post(cluster: &Cluster, node: &str, target: String, body: Body) -> Result<Response> {
    let request = Request::post(target).body(body).map_err(Error::invalid)?;
    let response = cluster.call(node, request).await?;
    if !response.status().is_success() {
        read_json::<()>(response).await?;
        return Err(Error::system("the request has failed"));
    }
    Ok(response)
}

impl<'a> Relay<'a> {
    pub async fn open(
        cluster: &Cluster,
        sending: &'a Sending,
        to: &str,
        to_name: &'a str,
        reporter: &'a Reporter,
    ) -> Result<Self> {
        let (orders, mut ordered) = mpsc::unbounded_channel::<Pass>();
        let ordered = futures_util::stream::poll_fn(move |cx| ordered.poll_recv(cx));
        let ordered = ordered.map(|pass| Ok::<_, io::Error>(Bytes::from(vec![pass as u8])));
        let target = format!(
            "/pontoon/send-data?name={}",
            percent::encode(&sending.parcel.name)
        );
        let sent = post(cluster, &sending.from, target, Body::from_stream(ordered)).await;
        let sent = sent.map_err(|error| error.context(format!("node {}", sending.from_name)))?;
        let parcel = serde_json::to_string(&sending.parcel).map_err(Error::system)?;
        let target = format!("/pontoon/receive-data?parcel={}", percent::encode(&parcel));
        let received = post(cluster, to, target, sent.into_body()).await;
        let received = received.map_err(|error| error.context(format!("node {to_name}")))?;
        Ok(Self {
            sending,
            to_name,
            reporter,
            orders,
            receipts: lines(received),
            passes: 0,
        })
    }

    pub async fn pass(&mut self, pass: Pass) -> Result<()> {
        let name = &self.sending.parcel.name;
        let to = self.to_name;
        let failed = |cause: &str| {
            let from = &self.sending.from_name;
            Error::unavailable(format!(
                "cannot copy {name} from node {from} to node {to}: {cause}"
            ))
        };
        // If the connection has ended, the receipts say why.
        let _ = self.orders.send(pass);
        self.passes += 1;
        let mut shown = Instant::now();
        while let Some(line) = self.receipts.next().await {
            match serde_json::from_value(line).map_err(Error::system)? {
                Receipt::SetAside(aside) => {
                    self.reporter.say(format!(
                        "Node {to} had its own {name}, which is now {aside}"
                    ));
                }
                Receipt::Progress { bytes, total } => {
                    if shown.elapsed() >= PAUSE {
                        shown = Instant::now();
                        let of = if self.passes == 1 {
                            format!("of {} MB", total / 1_000_000)
                        } else {
                            "MB of changes".into()
                        };
                        self.reporter
                            .say(format!("Copying {name}: {} {of}", bytes / 1_000_000));
                    }
                }
                Receipt::PassDone => {
                    if self.passes == 1 {
                        self.reporter.say(format!("Copied {name}"));
                    }
                    return Ok(());
                }
                Receipt::Failed(cause) => return Err(failed(&cause)),
            }
        }
        Err(failed("the connection to one of them has ended"))
    }
}

//! The log of a task on this node, for the managers, who send it on to `docker service logs`.

use std::time::Duration;

use bytes::Bytes;
use engine::{Engine, LogOptions, StdStream};
use engine_types::Filters;
use swarm_wire::pb;
use swarm_wire::prost_types::Timestamp;
use tokio::sync::mpsc;
use tracing::debug;

/// How often to look for the container of a task that has not started yet.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BUFFER: usize = 16;

/// Sends a task's log lines as [`swarm::agent::Executor::logs`] specifies.
pub fn follow_task(
    engine: Engine,
    task_id: &str,
    options: pb::LogSubscriptionOptions,
) -> mpsc::Receiver<pb::LogMessage> {
    let (sink, lines) = mpsc::channel(BUFFER);
    let label = format!("com.docker.swarm.task.id={task_id}");
    boxed::spawn(async move {
        let Some(container) = find_container(&engine, label, options.follow, &sink).await else {
            return;
        };
        match engine.logs(&container, read_options(&options)).await {
            Ok(log) => tokio::select! {
                () = forward(log.output, &sink) => {}
                () = sink.closed() => {}
            },
            Err(error) => debug!(container, %error, "cannot read the container's log"),
        }
    });
    lines
}

/// Finds the task's container. With `follow` it waits until the container has started.
async fn find_container(
    engine: &Engine,
    label: String,
    follow: bool,
    sink: &mpsc::Sender<pb::LogMessage>,
) -> Option<String> {
    let filters = Filters([("label".to_owned(), vec![label])].into());
    loop {
        let found = engine.list(true, None, false, &filters).await.ok()?.pop();
        match found.filter(|container| !follow || container.state != "created") {
            Some(container) => return Some(container.id),
            None if !follow || sink.is_closed() => return None,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// In a subscription, a tail of 0 means all lines and -n-1 the last n; an empty list of streams means both.
pub fn read_options(options: &pb::LogSubscriptionOptions) -> LogOptions {
    let wants = |stream: pb::LogStream| {
        options.streams.is_empty() || options.streams.contains(&i32::from(stream))
    };
    LogOptions {
        stdout: wants(pb::LogStream::Stdout),
        stderr: wants(pb::LogStream::Stderr),
        follow: options.follow,
        timestamps: true,
        details: false,
        since: options.since.as_ref().map(|t| (t.seconds, t.nanos)),
        until: None,
        tail: (options.tail < 0).then(|| usize::try_from(-(options.tail + 1)).unwrap_or(0)),
    }
}

async fn forward(
    mut output: mpsc::Receiver<(StdStream, Bytes)>,
    sink: &mpsc::Sender<pb::LogMessage>,
) {
    let mut timestamps = Timestamps::default();
    while let Some((stream, chunk)) = output.recv().await {
        if sink.send(timestamps.message(stream, chunk)).await.is_err() {
            return;
        }
    }
}

/// Timestamps of unfinished lines, one for each stream: the next chunk continues the line and has no timestamp of its own.
#[derive(Default)]
struct Timestamps([Option<Timestamp>; 2]);

impl Timestamps {
    /// A line starts with its timestamp and a space, which move to the message's own field.
    fn message(&mut self, stream: StdStream, mut chunk: Bytes) -> pb::LogMessage {
        let (wire, unfinished) = match stream {
            StdStream::Stderr | StdStream::DaemonError => (pb::LogStream::Stderr, &mut self.0[1]),
            StdStream::Stdin | StdStream::Stdout => (pb::LogStream::Stdout, &mut self.0[0]),
        };
        let timestamp = match unfinished.take() {
            Some(timestamp) => Some(timestamp),
            None => {
                let end = chunk.iter().position(|b| *b == b' ');
                let head = end.and_then(|end| std::str::from_utf8(&chunk[..end]).ok());
                let parsed = head.and_then(|text| text.parse().ok());
                if let (Some(end), Some(_)) = (end, &parsed) {
                    chunk = chunk.slice(end + 1..);
                }
                parsed
            }
        };
        if !chunk.ends_with(b"\n") {
            *unfinished = timestamp;
        }
        pb::LogMessage {
            timestamp,
            stream: wire.into(),
            data: chunk.to_vec(),
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_line_keeps_its_timestamp() {
        let mut timestamps = Timestamps::default();
        let mut send = |stream, text: &'static str| {
            let m = timestamps.message(stream, Bytes::from_static(text.as_bytes()));
            (
                m.timestamp.map(|t| t.nanos),
                String::from_utf8(m.data).unwrap(),
            )
        };
        assert_eq!(
            send(StdStream::Stdout, "2026-01-01T00:00:00.000000005Z begins "),
            (Some(5), "begins ".into())
        );
        assert_eq!(
            send(StdStream::Stderr, "2026-01-01T00:00:00.000000006Z other\n"),
            (Some(6), "other\n".into())
        );
        assert_eq!(
            send(StdStream::Stdout, "and ends\n"),
            (Some(5), "and ends\n".into())
        );
        assert_eq!(
            send(StdStream::Stdout, "no time\n"),
            (None, "no time\n".into())
        );
        assert_eq!(send(StdStream::Stdout, "\n"), (None, "\n".into()));
    }
}

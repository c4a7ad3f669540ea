//! `docker service logs`: the lines of a service's tasks on all nodes.

use bytes::{BufMut, Bytes, BytesMut};
use encodings::percent;
use engine::{Attached, LogOptions, StdStream};
use engine_types::Result;
use swarm_wire::pb;
use swarm_wire::prost_types::Timestamp;
use tokio::sync::mpsc;

use crate::errors;
use crate::node::Cluster;

const BUFFER: usize = 16;

impl Cluster {
    pub async fn service_logs(
        &self,
        id: &str,
        options: LogOptions,
        details: bool,
    ) -> Result<Attached> {
        let service = self.find_service(id).await?;
        let task = service.spec.as_ref().and_then(|s| s.task.as_ref());
        let selector = pb::LogSelector {
            service_ids: vec![service.id.clone()],
            ..Default::default()
        };
        self.read_logs(selector, task, options, details).await
    }

    pub async fn task_logs(
        &self,
        id: &str,
        options: LogOptions,
        details: bool,
    ) -> Result<Attached> {
        let task = self.find_task(id).await?;
        let selector = pb::LogSelector {
            task_ids: vec![task.id.clone()],
            ..Default::default()
        };
        self.read_logs(selector, task.spec.as_ref(), options, details)
            .await
    }

    async fn read_logs(
        &self,
        selector: pb::LogSelector,
        task: Option<&pb::TaskSpec>,
        options: LogOptions,
        details: bool,
    ) -> Result<Attached> {
        let tty = matches!(task.and_then(|t| t.runtime.as_ref()), Some(pb::task_spec::Runtime::Container(c)) if c.tty);
        let mut messages = self
            .manager()?
            .subscribe_logs(selector, subscription(&options))
            .await
            .map_err(errors::from_status)?;
        let (sink, output) = mpsc::channel(BUFFER);
        boxed::spawn(async move {
            loop {
                let next = tokio::select! {
                    next = messages.message() => next.transpose(),
                    () = sink.closed() => None,
                };
                let Some(message) = next else {
                    return;
                };
                let lines = match message {
                    Ok(message) => message
                        .messages
                        .into_iter()
                        .map(|m| format_line(m, options.timestamps, details))
                        .collect(),
                    Err(status) => {
                        let reason = errors::from_status(status).message;
                        vec![(
                            StdStream::DaemonError,
                            format!("Error grabbing logs: {reason}\n").into(),
                        )]
                    }
                };
                for line in lines {
                    if sink.send(line).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(Attached {
            tty,
            output,
            stdin: None,
        })
    }
}

fn subscription(options: &LogOptions) -> pb::LogSubscriptionOptions {
    let streams = [
        (options.stdout, pb::LogStream::Stdout),
        (options.stderr, pb::LogStream::Stderr),
    ];
    pb::LogSubscriptionOptions {
        streams: streams
            .into_iter()
            .filter(|(wanted, _)| *wanted)
            .map(|(_, stream)| stream.into())
            .collect(),
        follow: options.follow,
        tail: options
            .tail
            .map_or(0, |lines| -i64::try_from(lines).unwrap_or(i64::MAX - 1) - 1),
        since: options
            .since
            .map(|(seconds, nanos)| Timestamp { seconds, nanos }),
    }
}

/// Formats a line as Docker does: timestamp, details, text.
fn format_line(message: pb::LogMessage, timestamps: bool, details: bool) -> (StdStream, Bytes) {
    let mut line = BytesMut::new();
    if timestamps {
        let t = message.timestamp.unwrap_or_default();
        // Always nine digits, so that lines stay aligned.
        let whole = Timestamp { nanos: 0, ..t }.to_string();
        let whole = whole.trim_end_matches('Z');
        line.put(format!("{whole}.{:09}Z ", t.nanos).as_bytes());
    }
    if details {
        let context = message.context.unwrap_or_default();
        let mut all: Vec<(String, String)> = message
            .attrs
            .into_iter()
            .map(|a| (a.key, a.value))
            .collect();
        for (key, value) in [
            ("node", context.node_id),
            ("service", context.service_id),
            ("task", context.task_id),
        ] {
            all.push((format!("com.docker.swarm.{key}.id"), value));
        }
        all.sort();
        let pairs: Vec<_> = all
            .iter()
            .map(|(k, v)| format!("{}={}", percent::encode_form(k), percent::encode_form(v)))
            .collect();
        line.put(pairs.join(",").as_bytes());
        line.put_u8(b' ');
    }
    line.put(&message.data[..]);
    let stream = match message.stream == i32::from(pb::LogStream::Stderr) {
        true => StdStream::Stderr,
        false => StdStream::Stdout,
    };
    (stream, line.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::read_options;

    #[test]
    fn tail_option_survives_the_subscription() {
        for tail in [None, Some(0), Some(7)] {
            let options = LogOptions {
                stdout: true,
                tail,
                ..Default::default()
            };
            let read = read_options(&subscription(&options));
            assert_eq!((read.tail, read.stdout, read.stderr), (tail, true, false));
        }
        let all = read_options(&pb::LogSubscriptionOptions::default());
        assert_eq!((all.tail, all.stdout, all.stderr), (None, true, true));
    }

    #[test]
    fn lines_are_formatted_as_docker_does() {
        let message = || pb::LogMessage {
            context: Some(pb::LogContext {
                service_id: "s".into(),
                node_id: "n".into(),
                task_id: "t".into(),
            }),
            timestamp: Some(Timestamp {
                seconds: 1_767_225_600,
                nanos: 5,
            }),
            stream: pb::LogStream::Stderr.into(),
            data: b"text\n".to_vec(),
            attrs: vec![pb::LogAttr {
                key: "a b".into(),
                value: "ü,".into(),
            }],
        };
        let check = |timestamps, details, expected: &str| {
            let (stream, line) = format_line(message(), timestamps, details);
            assert_eq!(
                (stream, &line[..]),
                (StdStream::Stderr, expected.as_bytes())
            );
        };
        let details = "a+b=%C3%BC%2C,com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t";
        check(false, false, "text\n");
        check(
            true,
            true,
            &format!("2026-01-01T00:00:00.000000005Z {details} text\n"),
        );
    }
}

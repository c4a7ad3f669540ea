//! Reads a container's log for a client, and follows it while the container runs.

use bytes::Bytes;
use engine_types::Result;
use tokio::sync::watch;

use crate::error::blocking;
use crate::log::changes::Changes;
use crate::log::cursor::{Cursor, Position};
use crate::log::files::LogFiles;
use crate::log::line::{self, Line};
use crate::log::tail;
use crate::state::container::Phase;
use crate::streams::{Output, StdStream};

const SKIPPED: &str = "pontoon: lines are missing here, because the log was rotated faster than this client read it\n";

#[derive(Clone, Debug, Default)]
pub struct LogOptions {
    pub stdout: bool,
    pub stderr: bool,
    pub follow: bool,
    pub timestamps: bool,
    /// Put the labels, variables and tag of the log options before each line.
    pub details: bool,
    /// Seconds (and nanoseconds) since 1970.
    pub since: Option<(i64, i32)>,
    pub until: Option<(i64, i32)>,
    /// Number of lines from the end; `None` for all.
    pub tail: Option<usize>,
}

pub(crate) struct LogReader {
    files: LogFiles,
    /// With [`LogOptions::follow`]: says when the log has grown.
    changes: Option<Changes>,
    filter: Filter,
}

impl LogReader {
    pub fn new(
        files: LogFiles,
        options: LogOptions,
        details: String,
        changes: Option<Changes>,
    ) -> Self {
        let time = |time: Option<(i64, i32)>| {
            time.and_then(|(seconds, nanos)| jiff::Timestamp::new(seconds, nanos).ok())
        };
        Self {
            files,
            changes,
            filter: Filter {
                since: time(options.since),
                until: time(options.until),
                options,
                details,
                inside_line: [false; 2],
            },
        }
    }

    /// Returns a cursor at the first wanted line, and the log's present end.
    async fn open(&self) -> Result<(Cursor, Position)> {
        let options = &self.filter.options;
        let lines = options.tail;
        let streams = (options.stdout, options.stderr);
        let files = self.files.clone();
        let (mut cursor, end) = blocking(move || tail::open(files, lines, streams)).await?;
        cursor.open().await?;
        Ok((cursor, end))
    }

    /// Sends a line, and holds the log's new files while the client is busy. Returns false if the client has gone.
    async fn send(
        &mut self,
        cursor: &mut Cursor,
        output: &Output,
        line: (StdStream, Bytes),
    ) -> Result<bool> {
        let mut sent = std::pin::pin!(output.send(line));
        loop {
            let changed = async { self.changes.as_mut()?.changed().await.ok() };
            tokio::select! {
                biased;
                Some(()) = changed => cursor.hold_later_files()?,
                sent = &mut sent => return Ok(sent.is_ok()),
            }
        }
    }

    pub async fn run(mut self, mut phase: watch::Receiver<Phase>, output: &Output) -> Result<()> {
        let (mut cursor, end) = self.open().await?;
        // Without `follow`, stop where the log ended at first: the container may write faster than the client reads.
        let follow = self.changes.is_some();

        loop {
            cursor.hold_later_files()?;
            // Get the phase before reading. If the container has exited, its last output is read in this round.
            let running = phase.borrow_and_update().running;
            while (follow || cursor.position() < end)
                && let Some(record) = cursor.next().await?
            {
                let Some(record) = line::parse(record) else {
                    continue;
                };
                match self.filter.apply(&record) {
                    Filtered::Skip => {}
                    Filtered::End => return Ok(()),
                    Filtered::Send(bytes) => {
                        let stream = record.stream;
                        if cursor.take_skipped() {
                            self.send(&mut cursor, output, self.filter.gap()).await?;
                        }
                        if !self.send(&mut cursor, output, (stream, bytes)).await? {
                            return Ok(());
                        }
                    }
                }
            }
            let Some(changes) = self.changes.as_mut().filter(|_| running) else {
                return Ok(());
            };
            tokio::select! {
                // An exit comes first: the last lines are still to be read, also if the log is gone by now.
                biased;
                Ok(()) = phase.changed() => {}
                changed = changes.changed() => if changed.is_err() { return Ok(()) },
                () = output.closed() => return Ok(()),
                () = wait_until(self.filter.until) => return Ok(()),
            }
        }
    }
}

/// Selects the records that a client wants, and formats them.
struct Filter {
    options: LogOptions,
    /// Put before each line
    details: String,
    since: Option<jiff::Timestamp>,
    until: Option<jiff::Timestamp>,
    /// For stdout and stderr: the next record continues a line.
    inside_line: [bool; 2],
}

impl Filter {
    /// Returns the line that stands for missing ones, in the form that the client has asked for.
    fn gap(&self) -> (StdStream, Bytes) {
        let stream = if self.options.stderr {
            StdStream::Stderr
        } else {
            StdStream::Stdout
        };
        let time = self
            .options
            .timestamps
            .then(|| format!("{:.9} ", jiff::Timestamp::now()));
        (
            stream,
            (time.unwrap_or_default() + &self.details + SKIPPED).into(),
        )
    }

    fn apply(&mut self, record: &Line<'_>) -> Filtered {
        let (index, wanted) = match record.stream {
            StdStream::Stderr => (1, self.options.stderr),
            _ => (0, self.options.stdout),
        };
        let continues = std::mem::replace(&mut self.inside_line[index], record.is_continued);
        if self.since.is_some() || self.until.is_some() {
            let Some(time) = record.timestamp() else {
                return Filtered::Skip;
            };
            if self.until.is_some_and(|until| time > until) {
                return Filtered::End;
            }
            if self.since.is_some_and(|since| time < since) {
                return Filtered::Skip;
            }
        }
        if !wanted {
            return Filtered::Skip;
        }
        let mut bytes = Vec::with_capacity(record.text.len() + self.details.len() + 40);
        if self.options.timestamps && !continues {
            let time = record
                .timestamp()
                .map_or_else(|| record.time.to_owned(), |time| format!("{time:.9}"));
            bytes.extend_from_slice(time.as_bytes());
            bytes.push(b' ');
        }
        if !continues {
            bytes.extend_from_slice(self.details.as_bytes());
        }
        bytes.extend_from_slice(&record.text);
        if record.complete {
            bytes.push(b'\n');
        }
        Filtered::Send(Bytes::from(bytes))
    }
}

enum Filtered {
    Skip,
    Send(Bytes),
    /// The record is later than `until`.
    End,
}

async fn wait_until(time: Option<jiff::Timestamp>) {
    match time {
        None => std::future::pending().await,
        Some(time) => {
            let wait = time.duration_since(jiff::Timestamp::now());
            tokio::time::sleep(std::time::Duration::try_from(wait).unwrap_or_default()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    fn log(lines: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let text: String = lines
            .iter()
            .map(|line| format!("2026-01-01T00:00:00Z {line}\n"))
            .collect();
        std::fs::write(dir.path().join("log"), text).unwrap();
        dir
    }

    async fn read(dir: &tempfile::TempDir, options: LogOptions) -> String {
        let phase = watch::Sender::new(Phase::default());
        let (send, mut receive) = mpsc::channel(10_000);
        let reader = LogReader::new(
            LogFiles::new(dir.path().join("log")),
            options,
            String::new(),
            None,
        );
        reader.run(phase.subscribe(), &send).await.unwrap();
        drop(send);
        let mut text = Vec::new();
        while let Some((_, bytes)) = receive.recv().await {
            text.extend_from_slice(&bytes);
        }
        String::from_utf8(text).unwrap()
    }

    #[tokio::test]
    async fn selects_streams_joins_partial_lines_and_tails() {
        let file = log(&[
            "stdout F one",
            "stderr F oops",
            "stdout P two, ",
            "stdout F and more",
            "stdout F three",
        ]);
        let check = |stdout, stderr, tail, timestamps| {
            read(
                &file,
                LogOptions {
                    stdout,
                    stderr,
                    tail,
                    timestamps,
                    ..LogOptions::default()
                },
            )
        };
        assert_eq!(
            check(true, true, None, false).await,
            "one\noops\ntwo, and more\nthree\n"
        );
        assert_eq!(check(false, true, None, false).await, "oops\n");
        assert_eq!(
            check(true, false, Some(2), false).await,
            "two, and more\nthree\n"
        );
        assert_eq!(check(true, true, Some(0), false).await, "");
        assert_eq!(
            check(true, false, Some(99), false).await,
            "one\ntwo, and more\nthree\n"
        );
        assert_eq!(
            check(true, false, Some(2), true).await,
            "2026-01-01T00:00:00.000000000Z two, and more\n2026-01-01T00:00:00.000000000Z three\n"
        );
    }

    #[tokio::test]
    async fn a_tail_may_span_several_blocks() {
        let lines: Vec<String> = (0..5000)
            .map(|n| format!("stdout F line number {n}"))
            .collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let file = log(&lines);
        let options = LogOptions {
            stdout: true,
            tail: Some(3000),
            ..LogOptions::default()
        };
        let text = read(&file, options).await;
        assert_eq!(text.lines().count(), 3000);
        assert!(text.starts_with("line number 2000\n"));
    }

    #[tokio::test]
    async fn a_slow_client_gets_its_open_file_and_is_told_of_the_gap() {
        let dir = log(&["stdout F a", "stdout F b", "stdout F c"]);
        let files = LogFiles::new(dir.path().join("log"));
        let options = LogOptions {
            stdout: true,
            ..LogOptions::default()
        };
        let (_changed, changes) = watch::channel(());
        let reader = LogReader::new(files.clone(), options, String::new(), Some(changes));
        let (send, mut receive) = mpsc::channel(1);
        let (_phase, phases) = watch::channel(Phase::default());
        tokio::spawn(async move { reader.run(phases, &send).await.unwrap() });
        assert_eq!(receive.recv().await.unwrap().1, "a\n");
        // The reader learns of none of these rotations. It has only the open file.
        for text in ["lost", "last"] {
            rotate(&files, 1);
            std::fs::write(files.path(), format!("t stdout F {text}\n")).unwrap();
        }
        for line in ["b\n", "c\n", SKIPPED, "last\n"] {
            assert_eq!(receive.recv().await.unwrap().1, line);
        }
    }

    fn rotate(files: &LogFiles, max_files: u64) {
        let listing = monitor::log_files::Listing::read(files.path()).unwrap();
        listing.rotate(max_files).unwrap();
    }

    #[tokio::test]
    async fn rotated_files_are_read_in_order_whether_compressed_or_not() {
        use std::io::Write;
        let dir = tempfile::tempdir().unwrap();
        let files = LogFiles::new(dir.path().join("log"));
        let append = |from: usize| {
            let mut options = std::fs::OpenOptions::new();
            let mut file = options.append(true).open(files.path()).unwrap();
            for n in from..from + 10 {
                writeln!(file, "2026-01-01T00:00:00Z stdout F {n}").unwrap();
            }
        };
        files.prepare().unwrap();
        let mut followed = Cursor::new(files.clone(), Position::default());
        let mut seen = Vec::new();
        for round in 0..5 {
            append(round * 10);
            if round % 2 == 0 {
                while let Some(record) = followed.next().await.unwrap() {
                    let record = line::parse(record).unwrap();
                    seen.push(String::from_utf8(record.text.to_vec()).unwrap());
                }
            }
            rotate(&files, 3);
            files.compress_old().unwrap();
        }
        let all: Vec<String> = (0..50).map(|n| n.to_string()).collect();
        assert_eq!(seen, all);
        let lines = |tail| {
            let options = LogOptions {
                stdout: true,
                tail,
                ..LogOptions::default()
            };
            let text = read(&dir, options);
            async { text.await.lines().map(str::to_owned).collect::<Vec<_>>() }
        };
        // The file in use is still empty.
        assert_eq!(lines(None).await, all[30..]);
        assert_eq!(lines(Some(15)).await, all[35..]);
        assert_eq!(lines(Some(0)).await, all[50..]);
        assert_eq!(lines(Some(10)).await, all[40..]);
    }
}

//! The log on standard error.

use std::ffi::OsString;
use std::fmt;
use std::io::{IsTerminal as _, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use clap::{Arg, ArgAction, ArgMatches};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

static HAS_ENDED: AtomicBool = AtomicBool::new(false);

/// Can change the log's level.
pub struct LogLevel(Box<dyn Fn(EnvFilter) -> Result<()>>);

impl LogLevel {
    pub fn set(&self, level: &str) -> Result<()> {
        (self.0)(filter(level)?)
    }
}

/// Starts logging at `level`, as text or as JSON.
pub fn start(level: &str, json: bool) -> Result<LogLevel> {
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(level)?)
        // The report of a failed write would go to standard error too, and panic on a full disk.
        .log_internal_errors(false)
        .with_writer(writer);
    if json {
        let builder = builder.json().with_filter_reloading();
        let handle = builder.reload_handle();
        builder.init();
        return Ok(LogLevel(Box::new(move |filter| Ok(handle.reload(filter)?))));
    }
    let is_terminal = std::io::stderr().is_terminal();
    let builder = builder.with_ansi(is_terminal).fmt_fields(PrintableFields);
    let builder = builder.with_filter_reloading();
    let handle = builder.reload_handle();
    builder.init();
    Ok(LogLevel(Box::new(move |filter| Ok(handle.reload(filter)?))))
}

/// Keeps each event on one line, whatever text a user or a peer has put into it.
struct PrintableFields;

impl<'a> FormatFields<'a> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&encodings::printable(&text.replace('\n', "\\n")))
    }
}

fn writer() -> Box<dyn Write> {
    if HAS_ENDED.load(Ordering::Relaxed) {
        return Box::new(std::io::sink());
    }
    Box::new(std::io::stderr())
}

/// Ends the log. Call this before a runtime with several threads is dropped: one thread cancels tasks while another still runs
/// theirs, which then report their helpers' absence as errors.
pub fn end() {
    HAS_ENDED.store(true, Ordering::Relaxed);
}

/// Returns the arguments with which the daemon starts one of its processes, so that both log alike.
pub fn process_arguments(command: &str, level: &str, json: bool) -> Vec<OsString> {
    let mut arguments = vec![command.into(), format!("--log-level={level}").into()];
    arguments.extend(json.then(|| "--log-json".into()));
    arguments
}

/// The flags in [`process_arguments`].
pub fn process_flags() -> [Arg; 2] {
    let level = Arg::new("log-level").long("log-level");
    let json = Arg::new("log-json").long("log-json");
    [level.default_value("info"), json.action(ArgAction::SetTrue)]
}

/// Starts logging as [`process_flags`] say.
pub fn start_process(matches: &ArgMatches) -> Result<()> {
    let level = matches.get_one::<String>("log-level");
    let level = level.map_or("info", String::as_str);
    start(level, matches.get_flag("log-json")).map(drop)
}

/// From the libraries, only warnings and errors. Those of `kube` repeat ours at each attempt.
fn filter(level: &str) -> Result<EnvFilter> {
    Ok(EnvFilter::try_new(format!(
        "{level},h2=warn,hyper=warn,hyper_util=warn,kube_client=off,openraft=warn,rustls=warn,tonic=warn,tower=warn"
    ))?)
}

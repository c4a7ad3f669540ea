//! Finds a log driver by its name.

use engine_types::Result;

use crate::log::forward::driver::Driver;
use crate::log::forward::{fluentd, gelf, journald, syslog};
use crate::model::log_options::Options;

/// Checks the options of a driver. `None` for plugins, and for drivers that only keep the log in files.
pub(crate) fn find(name: &str, options: Options<'_>) -> Result<Option<Driver>> {
    match name {
        "fluentd" => fluentd::driver(options).map(Some),
        "gelf" => gelf::driver(options).map(Some),
        "journald" => Ok(Some(journald::driver())),
        "syslog" => syslog::driver(options).map(Some),
        _ => Ok(None),
    }
}

/// Names of the options that only this driver has.
pub(crate) fn own_options(name: &str) -> &'static [&'static str] {
    match name {
        "fluentd" => fluentd::OPTIONS,
        "gelf" => gelf::OPTIONS,
        "syslog" => syslog::OPTIONS,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use engine_types::container::LogConfig;

    use super::*;
    use crate::log::details::Details;
    use crate::log::forward::message::Message;
    use crate::model::record::Record;

    /// Encodes a message with a driver.
    fn encode(driver: &str, options: &[(&str, &str)], text: &[u8]) -> Vec<Vec<u8>> {
        let options = options
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        let log = LogConfig {
            config: Some(options.collect()),
            ..LogConfig::default()
        };
        let record = Record {
            name: "web".into(),
            ..Record::default()
        };
        let options = Options::new(&log);
        let mut details = Details::new(&"a".repeat(64), &record, options, "{{.Name}}").unwrap();
        details.hostname = "h1".into();
        let message = Message {
            time: "2026-01-02T03:04:05.123456789+00:00".into(),
            stderr: true,
            text: text.to_vec(),
            part: None,
        };
        let driver = find(driver, options).unwrap().unwrap();
        driver.format.encode(&[message], &details).unwrap().packets
    }

    #[test]
    fn syslog_formats() {
        let pid = std::process::id();
        for (format, expected) in [
            ("", format!("<27>Jan  2 03:04:05 web[{pid}]: oops\n")),
            (
                "rfc3164",
                format!("<27>Jan  2 03:04:05 h1 web[{pid}]: oops\n"),
            ),
            (
                "rfc5424",
                format!("<27>1 2026-01-02T03:04:05Z h1 web {pid} web - oops\n"),
            ),
            (
                "rfc5424micro",
                format!("<27>1 2026-01-02T03:04:05.123456Z h1 web {pid} web - oops\n"),
            ),
        ] {
            let packets = encode("syslog", &[("syslog-format", format)], b"oops");
            assert_eq!(String::from_utf8_lossy(&packets[0]), expected);
        }
    }

    #[test]
    fn gelf_datagrams_are_compressed_and_divided() {
        // Random text does not become smaller.
        let text = (0..200).map(|_| engine_types::id::random().unwrap());
        let text: String = text.collect();
        let address = ("gelf-address", "udp://127.0.0.1:12201");
        let packets = encode("gelf", &[address], text.as_bytes());
        assert!(packets.len() > 3);
        let count = u8::try_from(packets.len()).unwrap();
        let mut whole = Vec::new();
        for (number, packet) in (0..).zip(&packets) {
            assert!(packet.len() <= 1420);
            assert_eq!(
                (&packet[..2], &packet[10..12]),
                (&[0x1e, 0x0f][..], &[number, count][..])
            );
            whole.extend_from_slice(&packet[12..]);
        }
        let mut json = String::new();
        let mut decoder = flate2::read::GzDecoder::new(&whole[..]);
        decoder.read_to_string(&mut json).unwrap();
        let message: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(message["short_message"], text);
        assert_eq!(message["timestamp"], 1_767_323_045.123);
    }

    #[test]
    fn journal_fields_have_their_length() {
        let entry = encode("journald", &[], b"two\nlines").remove(0);
        assert!(entry.starts_with(b"MESSAGE\n\x09\0\0\0\0\0\0\0two\nlines\nPRIORITY\n\x01"));
        let text = String::from_utf8_lossy(&entry);
        assert!(
            text.contains("CONTAINER_NAME\n\x03\0\0\0\0\0\0\0web\n"),
            "{text:?}"
        );
    }
}

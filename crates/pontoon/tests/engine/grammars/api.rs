//! Requests to a host's daemon, without the cost of starting a client.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use lab::Host;
use serde_json::Value;

/// A result, or the daemon's error.
pub type Answer<T = String> = Result<T, String>;

/// Sends a request such as `GET /info`, and returns the body of the answer.
pub fn send(host: &Host, request: &str, body: &str) -> Answer {
    let mut stream = UnixStream::connect(host.socket()).unwrap();
    let limit = Duration::from_secs(90);
    stream.set_read_timeout(Some(limit)).unwrap();
    let headers = format!(
        "Content-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    let message = format!("{request} HTTP/1.0\r\nHost: d\r\n{headers}\r\n\r\n{body}");
    stream.write_all(message.as_bytes()).unwrap();
    let mut answer = Vec::new();
    // A daemon that leaves an archive's padding unread resets the connection after its answer.
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{request}");
    }
    let answer = String::from_utf8_lossy_owned(answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    if !head["HTTP/1.0 ".len()..].starts_with('2') || body.contains("\"errorDetail\"") {
        return Err(body.trim().to_owned());
    }
    Ok(body.to_owned())
}

pub fn get(host: &Host, path: &str) -> Answer<Value> {
    Ok(serde_json::from_str(&send(host, &format!("GET {path}"), "")?).unwrap())
}

pub fn post(host: &Host, path: &str, body: &Value) -> Answer<Value> {
    let answer = send(host, &format!("POST {path}"), &body.to_string())?;
    Ok(serde_json::from_str(&answer).unwrap_or_default())
}

pub fn delete(host: &Host, path: &str) {
    send(host, &format!("DELETE {path}"), "").unwrap();
}

/// Returns a string without quotes, and any other value as JSON.
pub fn text(value: &Value) -> String {
    value.as_str().map_or(value.to_string(), str::to_owned)
}

/// Returns one field of all rows, sorted. A list in that field counts as its items.
pub fn column(rows: &Value, field: &str) -> String {
    let mut cells = Vec::new();
    for row in rows.as_array().into_iter().flatten() {
        match &row[field] {
            Value::Array(items) => cells.extend(items.iter().map(text)),
            cell => cells.push(text(cell)),
        }
    }
    cells.sort();
    cells.join(" ")
}

/// Loads an image without files, whose configuration has these fields.
pub fn load_image(host: &Host, name: &str, mut config: Value) {
    config["os"] = "linux".into();
    config["config"] = serde_json::json!({"Cmd": ["true"]});
    config["rootfs"] = serde_json::json!({"type": "layers", "diff_ids": []});
    let manifest = serde_json::json!([{"Config": "config.json", "RepoTags": [name], "Layers": []}]);
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("config.json"), config.to_string()).unwrap();
    std::fs::write(dir.path().join("manifest.json"), manifest.to_string()).unwrap();
    let dir = dir.path().to_str().unwrap();
    let tar = host.exec(&["tar", "-cC", dir, "config.json", "manifest.json"]);
    send(host, "POST /images/load", &tar.unwrap().stdout).unwrap();
}

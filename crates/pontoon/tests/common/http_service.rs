//! A web server that says who asked and who answers, and its clients.

use std::collections::BTreeSet;

use lab::Host;

use super::Shell as _;
use super::background::Background;

/// Image and command of a web server on port 80 whose page is the client's address and the container's short id.
pub const CLIENT_ADDRESS_SERVER: &str = "busybox sh -c \"mkdir -p /www/cgi-bin; \
    printf '#!/bin/sh\\necho; echo \\$REMOTE_ADDR \\$(hostname)\\n' >/www/cgi-bin/who; \
    chmod +x /www/cgi-bin/who; exec httpd -f -p 0.0.0.0:80 -h /www\"";

/// Options for a service of [`CLIENT_ADDRESS_SERVER`]: a task counts as running only once it answers.
pub const HEALTH_CHECK: &str = "--health-cmd \"busybox wget -q -O - 127.0.0.1/cgi-bin/who\" \
    --health-start-period 30s --health-start-interval 200ms --health-interval 5s";

/// The same web server outside any container, on port 7000 of the host.
pub fn start_client_address_server(host: &Host) -> Background {
    let www = host.dir().join("www").display().to_string();
    host.ok(&format!(
        "mkdir -p {www}/cgi-bin; printf '#!/bin/sh\\necho; echo $REMOTE_ADDR {}\\n' >{www}/cgi-bin/who; \
         chmod +x {www}/cgi-bin/who",
        host.name
    ));
    Background::start(host, &format!("busybox httpd -f -p 0.0.0.0:7000 -h {www}"))
}

/// Shell command that fetches the page; fails without output if there is no answer.
pub fn request_command(address: &str, port: u16) -> String {
    let request = "printf \"GET /cgi-bin/who HTTP/1.0\\r\\n\\r\\n\"";
    let seconds = super::answer_limit(3);
    format!("{request} | busybox nc -w {seconds} {address} {port} 2>/dev/null | tail -n 1 | grep .")
}

/// What a series of requests brought: the clients' addresses that servers saw, and the servers' short ids.
#[derive(Debug, Default, PartialEq)]
pub struct Answers {
    pub clients: BTreeSet<String>,
    pub servers: BTreeSet<String>,
    pub failed: usize,
}

impl Answers {
    /// Parses one answer a line; a line of one word stands for a failed request.
    pub fn read(text: &str) -> Self {
        let mut answers = Self::default();
        for line in text.lines() {
            match line.split_once(' ') {
                Some((client, server)) => {
                    answers.clients.insert(client.to_owned());
                    answers.servers.insert(server.to_owned());
                }
                None => answers.failed += 1,
            }
        }
        answers
    }
}

/// Sends requests one after the other. `prefix` is empty, or a command like `docker exec c1` that runs them in a container.
pub fn send_requests(
    host: &Host,
    prefix: &str,
    address: &str,
    port: u16,
    requests: usize,
) -> Answers {
    let get = request_command(address, port);
    let all = format!("for i in $(seq {requests}); do {get} || echo FAILED; done");
    Answers::read(&host.ok(&format!("{prefix} sh -c '{all}'")))
}

/// The client address that the server sees for one request; empty if there is no answer.
pub fn client_address_seen(host: &Host, prefix: &str, address: &str, port: u16) -> String {
    let mut answers = send_requests(host, prefix, address, port, 1);
    answers.clients.pop_first().unwrap_or_default()
}

/// A set with one element, to compare with the clients or servers of [`Answers`].
pub fn set_of(text: impl ToString) -> BTreeSet<String> {
    [text.to_string()].into()
}

/// Image and command of a server on port 80 that answers each connection with the container's short id.
pub const HOSTNAME_SERVER: &str = "busybox nc -ll -p 80 -e hostname";

/// Connects to port 80 of a [`HOSTNAME_SERVER`] again and again; returns the short ids that answered, and `FAILED` if a
/// connection failed. `prefix` is as for [`send_requests`].
pub fn responders(host: &Host, prefix: &str, to: &str, connections: usize) -> BTreeSet<String> {
    let seconds = super::answer_limit(2);
    let script = format!(
        "for i in $(seq {connections}); do busybox nc -w {seconds} {to} 80 </dev/null || echo FAILED; done"
    );
    let answers = host.ok(&format!("{prefix} sh -c '{script}'"));
    answers.lines().map(str::to_owned).collect()
}

/// Sends a datagram of this many bytes to port 5353 and returns the answer.
pub fn send_datagram(host: &Host, address: &str, bytes: usize) -> String {
    let send = format!("printf %{bytes}s . >&3; timeout 2 dd bs=9999 count=1 <&3 2>/dev/null");
    host.sh(&format!(
        "bash -c 'exec 3<>/dev/udp/{address}/5353; {send}'"
    ))
    .stdout
}

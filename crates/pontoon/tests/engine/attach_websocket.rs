//! Browsers attach to a container by websocket.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use tungstenite::Message;

use crate::common::engine_lab::EngineLab;
use crate::common::{Shell as _, eventually_eq, skip_part_on_docker};

#[lab::test(full, swarm_endpoint)]
fn attach_by_websocket_passes_input_and_output() {
    let (lab, h1) = EngineLab::start();
    h1.ok("docker run -di --name c1 busybox sh -c 'read line; echo got $line; read line; exit 3'");
    let socket = UnixStream::connect(h1.socket()).unwrap();
    let patience = Some(Duration::from_secs(30));
    socket.set_read_timeout(patience).unwrap();
    let url = "ws://docker/v1.41/containers/c1/attach/ws?stdin=1&stdout=1&stderr=1&stream=1";
    let (mut client, _) = tungstenite::client(url, socket).unwrap();
    client.send(Message::text("hello\n")).unwrap();
    assert_eq!(client.read().unwrap().into_data(), "got hello\n".as_bytes());
    client.send(Message::binary("bye\n".as_bytes())).unwrap();
    while client.read().is_ok_and(|message| !message.is_close()) {}
    eventually_eq(30, "exited 3".to_owned(), || {
        h1.ok("docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' c1")
    });
    let plain = "curl -s --unix-socket \"${DOCKER_HOST#unix://}\" http://d/containers/c1/attach/ws";
    // Docker's refusal is not JSON.
    if !skip_part_on_docker() {
        assert!(h1.ok(plain).starts_with("{\"message\":"));
    }
    lab.assert_clean();
}

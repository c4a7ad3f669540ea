//! The traffic of `make test-all PARTS=soak`, in a container: `probe [PROTOCOL:HOST]...`.
//!
//! It echoes TCP and UDP at port 7, and asks each target twenty times a second: `tcp` and `udp` over one socket for ever, `name` by a
//! lookup. A question without an answer within a second is a line: `lost`, the target, and when it was sent in milliseconds since 1970.
//! Other lines: `reset` for a connection that has ended, and `answered` with a count.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const PORT: u16 = 7;
const PAUSE: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(1);

fn main() -> io::Result<()> {
    let (tcp, udp) = (
        TcpListener::bind(("0.0.0.0", PORT))?,
        UdpSocket::bind(("0.0.0.0", PORT))?,
    );
    spawn(move || {
        for stream in tcp.incoming().flatten() {
            spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    for target in std::env::args().skip(1) {
        spawn(move || keep_asking(&target));
    }
    let mut question = [0; 8];
    loop {
        let (length, from) = udp.recv_from(&mut question)?;
        let _ = udp.send_to(&question[..length], from);
    }
}

/// Asks the question with this number, and returns whether it was answered.
type Ask<'a> = Box<dyn FnMut(u64) -> io::Result<bool> + 'a>;

/// Reports nothing until the target has answered once.
fn keep_asking(target: &str) {
    let now = || {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis()
    };
    let mut answered = 0u64;
    loop {
        sleep(PAUSE);
        let Ok(mut ask) = connect(target) else {
            continue;
        };
        for number in 0.. {
            let (sent, started) = (now(), Instant::now());
            match ask(number) {
                Ok(true) if started.elapsed() < PATIENCE => {
                    answered += 1;
                    if answered % 100 == 1 {
                        println!("answered {target} {answered}");
                    }
                }
                Ok(_) if answered == 0 => {}
                Ok(_) => println!("lost {target} {sent}"),
                Err(_) => {
                    println!("reset {target} {sent}");
                    break;
                }
            }
            sleep(PAUSE);
        }
    }
}

fn connect(target: &str) -> io::Result<Ask<'_>> {
    match target.split_once(':') {
        Some(("tcp", host)) => {
            let mut stream = TcpStream::connect((host, PORT))?;
            stream.set_nodelay(true)?;
            // TCP waits ever longer before it sends again, so only the beginning of a stall says something about the network.
            Ok(Box::new(move |number| {
                stream.write_all(&number.to_be_bytes())?;
                stream.read_exact(&mut [0; 8]).map(|()| true)
            }))
        }
        Some(("udp", host)) => {
            let socket = UdpSocket::bind(("0.0.0.0", 0))?;
            socket.connect((host, PORT))?;
            socket.set_read_timeout(Some(PATIENCE))?;
            Ok(Box::new(move |number| {
                let mut answer = [0; 8];
                let is_sent = socket.send(&number.to_be_bytes()).is_ok();
                while is_sent && socket.recv(&mut answer).is_ok() {
                    if answer == number.to_be_bytes() {
                        return Ok(true);
                    }
                }
                Ok(false)
            }))
        }
        Some(("name", host)) => Ok(Box::new(move |_| {
            Ok((host, PORT).to_socket_addrs().is_ok())
        })),
        _ => Err(ErrorKind::InvalidInput.into()),
    }
}

//! A VPN between two hosts: the TUN device `vpn0`, whose packets travel in UDP.

use lab::Host;

use super::background::Background;
use super::{Shell as _, wait_until};

const PROGRAM: &str = r#"
import fcntl, os, select, socket, struct, sys
TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"vpn0", TUN_WITHOUT_HEADER))
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 51820))
while True:
    for ready in select.select([tun, udp], [], [])[0]:
        if ready == tun:
            udp.sendto(os.read(tun, 2000), (sys.argv[1], 51820))
        else:
            try:
                os.write(tun, udp.recv(2000))
            except OSError:
                pass
"#;

/// Gives `host` the address `198.19.78.<last>` on `vpn0`. The device goes when the result is dropped.
pub fn start_vpn(host: &Host, other: &Host, last: u8) -> Background {
    wait_until(60, "the former device is gone", || {
        host.sh("ip link show vpn0").status != 0
    });
    let vpn = Background::start(host, &format!("python3 -c '{PROGRAM}' {}", other.addr));
    wait_until(60, "the VPN has its device", || {
        host.sh("ip link set vpn0 up mtu 1400").status == 0
    });
    host.ok(&format!("ip address add 198.19.78.{last}/24 dev vpn0"));
    vpn
}

/// Counts the VXLAN packets that leave beside the VPN. Returns a function that reads the counter.
pub fn count_leaks(host: &Host) -> impl Fn() -> String {
    host.ok("nft 'add table ip leaks; \
             add chain ip leaks out { type filter hook postrouting priority 300; }; \
             add rule ip leaks out oifname eth0 udp dport 4789 counter'");
    move || host.ok("nft list table ip leaks | grep -o 'packets [0-9]*'")
}

"""Answers router solicitations on eth0, and advertises nothing unasked."""

import socket
import struct

SOLICITATION, ADVERTISEMENT = 133, 134

link = socket.if_nametoindex("eth0")
router = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
print("ready", flush=True)
while True:
    if router.recv(1500)[0] == SOLICITATION:
        advertisement = struct.pack(">BBHBBHII", ADVERTISEMENT, 0, 0, 64, 0, 1800, 0, 0)
        router.sendto(advertisement, ("ff02::1", 0, 0, link))

//! Runs the programs on crafted packets with `BPF_PROG_TEST_RUN`. These tests need root.
//!
//! No program is attached and no packet is sent. To a program, each packet seems to be on `lo`.
//!
//! Only tests with real links and sockets cover the rest:
//!
//! * The balancer: the kernel has no test run for the types `CGROUP_SOCK_ADDR` and `CGROUP_SOCK`.
//! * `ip_receive`: a test run reads the start of an IPv4 header as a multicast MAC, and the program
//!   takes only unicast packets. It shares its code with `receive`.
//! * The target of a redirect and a packet's GSO flags, which a test run does not report.

mod fast_path;
mod packets;
mod policy_connections;
mod policy_filter;
mod run;
mod tun_offload;

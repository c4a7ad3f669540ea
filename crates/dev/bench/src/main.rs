//! Compares Pontoon and Docker: the same steps in labs of two or three hosts, medians, and their ratio. Figures of
//! mixed swarms compare one host of each engine with two of Docker's. Bridges and their names are compared
//! with podman (netavark and aardvark-dns), too.
//!
//! Both engines are driven by the same client (the stock `docker` CLI, or the same HTTP request), use the same image and
//! the same runtime (runc, unless Pontoon chooses crun), and look up no registry. Traffic between hosts stays on one segment. A figure is the median of
//! its rounds. The rounds of the engines alternate, and the ratio is the median of the rounds' ratios, so that a machine
//! that speeds up or slows down favours nobody.
//!
//! `bench --help` has the options. `bench dns-load SERVER NAME`, `tcp-serve HOW PORT`,
//! `tcp-load ADDRESS CLIENTS` and `tcp-connects ADDRESS CLIENTS` are this program inside a container's network namespace.
//! `bench everyday --help` lists the measurements of everyday commands, `bench scale --help` those of large hosts and swarms,
//! `bench anywhere --help` those of a swarm behind NATs, `bench beside-docker --help` those of a mesh of Docker's hosts, and
//! `bench one-engine --help` those of the whole swarm as one engine.

#![forbid(unsafe_code)]

mod anywhere;
mod api;
mod balance;
mod bare_tunnel;
mod beside_docker;
mod bridge;
mod chart;
mod commands;
mod compare;
mod crowd;
mod dns;
mod encrypted;
mod engine;
mod everyday;
mod failover;
mod filtered;
mod flannel;
mod installed;
mod measures;
mod memory;
mod meter;
mod mixed;
mod name_server;
mod one_engine;
mod podman;
mod process;
mod publish;
mod pull;
mod queueing;
mod registry;
mod report;
mod scale;
mod service;
mod sharing;
mod start;
mod statistics;
mod traffic;
mod two_hundred;
mod versions;
mod vpn;
mod web;
mod world;

use anyhow::Result;

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words[..] {
        ["scale", ..] => scale::run(&args),
        ["everyday", ..] => everyday::run(&args),
        ["anywhere", ..] => anywhere::run(&args),
        ["beside-docker", ..] => beside_docker::run(&args),
        ["one-engine", ..] => one_engine::run(&args),
        ["dns-load", server, name] => dns::load(server, name).map(|load| load.print()),
        ["tcp-serve", how, port] => balance::serve(how, port),
        ["tcp-load", to, clients] => balance::ask(to, clients).map(|figure| println!("{figure}")),
        ["tcp-connects", to, clients] => {
            balance::connect_again_and_again(to, clients).map(|figure| println!("{figure}"))
        }
        _ => compare::run(),
    }
}

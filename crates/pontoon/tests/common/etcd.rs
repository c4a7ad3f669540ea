//! A real etcd server on a lab host, with the APIs of versions 2 and 3.

use lab::{Host, StoreServer};

use super::Shell as _;
use super::background::Background;
use super::eventually_eq;

pub struct Etcd {
    pub host: Host,
    seconds: u32,
    server: Option<Background>,
}

impl Etcd {
    /// It runs for as long as nextest lets any ordinary test run.
    pub fn start(host: &Host) -> Self {
        Self::start_for(1200, host)
    }

    pub fn start_for(seconds: u32, host: &Host) -> Self {
        let mut etcd = Self {
            host: host.clone(),
            seconds,
            server: None,
        };
        etcd.start_again();
        etcd
    }

    /// Its URL for clients.
    pub fn url(&self) -> String {
        format!("http://{}:2379", self.host.addr)
    }

    /// Starts it with the data that it had.
    pub fn start_again(&mut self) {
        let (dir, url) = (self.host.dir().join("etcd"), self.url());
        let address = (self.host.addr, 2379).into();
        let line = StoreServer::Etcd.command(&dir, address);
        self.server = Some(Background::start_for(self.seconds, &self.host, &line));
        eventually_eq(10, 0, || {
            self.host.sh(&format!("curl -sf {url}/health")).status
        });
    }

    pub fn stop(&mut self) {
        self.server = None;
    }

    /// `etcdctl` with the API of version 3.
    pub fn ctl(&self, arguments: &str) -> String {
        self.host.ok(&format!(
            "ETCDCTL_API=3 etcdctl --dial-timeout 30s --command-timeout 30s --endpoints {} {arguments}",
            self.url()
        ))
    }
}

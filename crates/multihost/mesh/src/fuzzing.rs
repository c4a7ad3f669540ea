//! Internals that the fuzz targets need. Not for other users.

use std::net::IpAddr;

use anyhow::{Result, bail};
use cnm::SharedNetwork;

use crate::address::HostId;
use crate::answers::{Question, create};
use crate::connection::Message;
use crate::known::Known;
use crate::member::Member;
use crate::records::Records;

/// A host of a mesh, and what another one knows of it.
pub struct Host {
    member: Member,
    known: Known,
}

impl Host {
    pub fn new(id: u64) -> Self {
        let mut member = Member::new(HostId(id), Records::default());
        member.describe(|own| (own.number, own.started) = (1, id));
        Self {
            member,
            known: Known::default(),
        }
    }

    pub fn add_network(&mut self, network: SharedNetwork) {
        self.member.add_network(network, &[self.member.id()]);
    }

    /// Handles a message of host 2.
    pub fn handle(&mut self, message: &[u8]) -> Result<()> {
        let peer = HostId(2);
        let Some(message) = Message::decode(message)? else {
            return Ok(());
        };
        match message {
            Message::Records(news)
            | Message::Answer { records: news, .. }
            | Message::Reply { records: news, .. } => {
                self.known.note(&news);
                self.member.learn(peer, news, 7)?;
            }
            Message::Give(wanted) => drop(self.member.give(&wanted, peer)),
            Message::TakeOver => drop(self.member.agree()),
            Message::Ask(question) => {
                if let Question::Create(request, hosts) = serde_json::from_value(question)? {
                    create(&mut self.member, &request, peer, &hosts)?;
                }
            }
            Message::Hello(_) | Message::Refused(_) => bail!("unexpected message"),
        }
        self.known.take_news(self.member.records());
        Ok(())
    }

    /// Tells another host everything that it does not know yet. Returns whether there was something.
    pub fn tell(&mut self, other: &mut Self) -> Result<bool> {
        let news = self.known.take_news(self.member.records());
        let is_news = !news.is_empty();
        other.known.note(&news);
        other.member.learn(self.member.id(), news, 9)?;
        Ok(is_news)
    }

    /// Starts a container on each network, and returns the networks with the containers' addresses.
    pub fn start_containers(&mut self, name: &str) -> Vec<(SharedNetwork, Vec<IpAddr>)> {
        let networks = self.member.records().live_networks();
        let networks: Vec<_> = networks.map(|(_, n)| n.network.clone()).collect();
        let started = networks.into_iter().filter_map(|network| {
            let given = self.member.allocate(&network.id, name, &[]).ok()?;
            Some((network, given.iter().map(|given| given.addr()).collect()))
        });
        let started = started.collect();
        for wish in self.member.shortages() {
            self.member.owners(&wish);
        }
        started
    }
}

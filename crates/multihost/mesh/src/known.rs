//! The records that another host has, as far as this one sent them to it or got them from it.

use crate::records::Records;

/// Decides which records to send to another host, so that each is sent once.
#[derive(Default)]
pub struct Known(Records);

impl Known {
    /// Returns the records that the other host lacks. They count as known from now on.
    pub fn take_news(&mut self, own: &Records) -> Records {
        let news = own.unknown_to(&self.0);
        self.note(&news);
        news
    }

    /// Notes what the other host has sent, or gets now.
    pub fn note(&mut self, news: &Records) {
        let hosts = news.hosts.iter().map(|(id, host)| (*id, host.clone()));
        self.0.hosts.extend(hosts);
        let networks = { news.networks.iter() }.map(|(id, network)| (id.clone(), network.clone()));
        self.0.networks.extend(networks);
    }
}

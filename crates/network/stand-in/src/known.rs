//! The sum of all news so far, for a reader that comes late.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peers::News;

#[derive(Default)]
pub struct Known {
    networks: BTreeMap<String, Network>,
    nodes: BTreeSet<IpAddr>,
}

#[derive(Default)]
struct Network {
    /// The last news of each endpoint's identity, peer and names. A reader applies them in this order.
    endpoints: BTreeMap<String, [Option<News>; 3]>,
    is_complete: bool,
}

impl Known {
    pub fn add(&mut self, news: &News) {
        let (network, endpoint, position) = match news {
            News::Identity {
                network, endpoint, ..
            } => (network, endpoint, 0),
            News::RemoteEndpoint {
                network, endpoint, ..
            } => (network, endpoint, 1),
            News::Names {
                network, endpoint, ..
            }
            | News::Withdrawn { network, endpoint } => (network, endpoint, 2),
            News::Complete { network, endpoints } => {
                let network = self.networks.entry(network.clone()).or_default();
                network.endpoints.retain(|id, _| endpoints.contains(id));
                network.is_complete = true;
                return;
            }
            News::Node { address, present } => {
                self.nodes.remove(address);
                self.nodes.extend(present.then_some(address));
                return;
            }
        };
        let network = self.networks.entry(network.clone()).or_default();
        let last = network.endpoints.entry(endpoint.clone()).or_default();
        last[position] = Some(news.clone());
        // The complete list tells a reader that the endpoint is gone.
        if network.is_complete && last.iter().flatten().all(is_removal) {
            network.endpoints.remove(endpoint);
        }
    }

    pub fn summary(&self) -> Vec<News> {
        let mut news = Vec::from_iter(self.nodes.iter().map(|&address| News::Node {
            address,
            present: true,
        }));
        for (id, network) in &self.networks {
            news.extend(network.endpoints.values().flatten().flatten().cloned());
            if network.is_complete {
                news.push(News::Complete {
                    network: id.clone(),
                    endpoints: network.endpoints.keys().cloned().collect(),
                });
            }
        }
        news
    }
}

fn is_removal(news: &News) -> bool {
    matches!(
        news,
        News::Identity { identity: None, .. }
            | News::RemoteEndpoint { peer: None, .. }
            | News::Names { record: None, .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_kept_until_the_complete_list_says_the_same() {
        let removed = |id: &str| News::Names {
            network: "n".into(),
            endpoint: id.into(),
            record: None,
        };
        let complete = |ids: &[&str]| News::Complete {
            network: "n".into(),
            endpoints: ids.iter().map(ToString::to_string).collect(),
        };
        let withdrawn = News::Withdrawn {
            network: "n".into(),
            endpoint: "b".into(),
        };
        let mut known = Known::default();
        known.add(&removed("a"));
        known.add(&withdrawn);
        assert_eq!(known.summary(), [removed("a"), withdrawn.clone()]);
        known.add(&complete(&["b"]));
        assert_eq!(known.summary(), [withdrawn, complete(&["b"])]);
        known.add(&removed("b"));
        assert_eq!(known.summary(), [complete(&[])]);
    }
}

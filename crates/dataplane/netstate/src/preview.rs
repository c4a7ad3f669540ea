//! Tells what rows would change in the host's namespace, and changes nothing.

use std::collections::BTreeMap;
use std::io;

use crate::desired::Desired;
use crate::netlink::{Protocol, Socket};
use crate::nftables::read;
use crate::observe::Observed;
use crate::row::key::{Item, Key};
use crate::row::nft::Table;
use crate::row::{Ns, Row};
use crate::rtnetlink::{ObservedEntry, address, entry, link, neighbour, route};
use crate::{drift, wireguard};

/// Returns each link and entry that would change, as it is now and as it would be. Links and routes
/// of other programs count as taken over. Sysctls and nftables are not compared.
pub fn preview(mark: &str, rows: Vec<Row>) -> io::Result<Vec<[Option<Row>; 2]>> {
    let ns = Ns::Host;
    let mut desired = Desired::default();
    desired.set(vec![("preview".into(), rows)]);
    let mut socket = Socket::open(Protocol::Route)?;
    let mut observed = Observed::default();
    let mut names = BTreeMap::new();
    let mut dumps = vec![address::dump(), neighbour::dump()];
    dumps.extend(route::dump_plain());
    let links = socket.dump(link::dump()).map_err(|nack| nack.errno)?;
    for mut link in links.iter().filter_map(|(_, body)| link::parse(body)) {
        let key = Key {
            ns: Ns::Host,
            item: Item::Link(link.name.clone()),
        };
        if desired.get(&key).is_some() {
            link.alias = mark.into();
            if link.kind == "vxlan" {
                dumps.push(neighbour::dump_forwarding(link.index));
            }
            if link.kind == "wireguard" {
                let rows = wireguard::read(&mut Socket::open(Protocol::Generic)?, &ns, &link.name);
                for row in rows.map_err(|nack| nack.errno)? {
                    observed.add(
                        ObservedEntry {
                            row,
                            ours: true,
                            permanent: true,
                        },
                        &desired,
                    );
                }
            }
        }
        names.insert(link.index, link.name.clone());
        observed.links.insert(link.name.clone(), link);
    }
    for dump in dumps {
        for (kind, body) in socket.dump(dump).map_err(|nack| nack.errno)? {
            if let Some(entry) = entry::parse(kind, &body, &ns, &names) {
                observed.add(entry, &desired);
            }
        }
    }
    let drifts = drift::diff(&ns, &desired, &observed, mark, true).into_iter();
    Ok(drifts.map(|(_, change)| [change.old, change.new]).collect())
}

/// Lists the nftables tables of the host's namespace.
pub fn host_tables() -> io::Result<Vec<Table>> {
    let tables = read::tables(&mut Socket::open(Protocol::Netfilter)?, &Ns::Host);
    Ok(tables.map_err(|nack| nack.errno)?)
}

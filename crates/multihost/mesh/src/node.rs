//! The state that all parts of a running mesh share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use tokio::sync::{Notify, watch};

use crate::address::{HostId, address, is_inside};
use crate::connection::{Hello, PROTOCOL};
use crate::handshake::Tls;
use crate::local::Local;
use crate::member::Member;
use crate::older_hosts::OlderHosts;
use crate::records::{Host, Records};
use crate::secret::{HostKey, Secret};
use crate::state_file::{self, Identity};

pub struct Node {
    pub id: HostId,
    pub secret: Secret,
    pub private_key: HostKey,
    pub tls: Tls,
    pub older_hosts: OlderHosts,
    pub local: Arc<Local>,
    dir: PathBuf,
    member: Arc<tokio::sync::Mutex<Member>>,
    records: watch::Sender<Arc<Records>>,
    lost_identity: Notify,
    contacts: Mutex<Contacts>,
}

/// What follows from open connections.
#[derive(Default)]
struct Contacts {
    next: u64,
    open: BTreeMap<u64, (HostId, SocketAddr, Direction)>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Direction {
    Incoming,
    Outgoing,
}

impl Node {
    pub fn new(
        dir: PathBuf,
        member: Member,
        secret: &Secret,
        private_key: HostKey,
        older_hosts: OlderHosts,
        local: Arc<Local>,
    ) -> Result<Self> {
        let (records, _) = watch::channel(Arc::new(member.records().clone()));
        Ok(Self {
            id: member.id(),
            tls: Tls::new(secret)?,
            private_key,
            older_hosts,
            local,
            secret: secret.clone(),
            dir,
            member: Arc::new(member.into()),
            records,
            lost_identity: Notify::new(),
            contacts: Mutex::default(),
        })
    }

    pub fn records(&self) -> Arc<Records> {
        self.records.borrow().clone()
    }

    pub fn follow_records(&self) -> watch::Receiver<Arc<Records>> {
        self.records.subscribe()
    }

    pub fn own_record(&self) -> Host {
        let records = self.records();
        records.hosts.get(&self.id).cloned().unwrap_or_default()
    }

    /// Introduces this host to one that it reaches at, or sees at, this address.
    pub fn hello(&self, your_address: SocketAddr) -> Hello {
        let own = self.own_record();
        Hello {
            protocol: PROTOCOL,
            key_generation: None,
            id: self.id,
            started: own.started,
            name: own.name,
            your_address,
        }
    }

    /// This host's address in the mesh.
    pub fn own_address(&self) -> Ipv4Addr {
        address(self.own_record().number)
    }

    /// Waits until this host has to join the mesh as a new one, and returns why.
    pub async fn wait_for_lost_identity(&self) -> &'static str {
        loop {
            self.lost_identity.notified().await;
            if let Some(reason) = self.member.lock().await.lost_identity() {
                return reason;
            }
        }
    }

    /// Changes this host's state. Changes of records are on the disk before others hear of them, or do not happen.
    pub async fn change<T>(&self, change: impl FnOnce(&mut Member) -> T) -> Result<T> {
        let mut member = self.member.clone().lock_owned().await;
        let result = change(&mut member);
        if *member.records() != **self.records.borrow() {
            let identity = Identity {
                id: self.id,
                private_key: self.private_key.clone(),
                records: member.records().clone(),
            };
            let (dir, published) = (self.dir.clone(), self.records.clone());
            // It keeps the lock and runs to its end, even if the caller is cancelled.
            let commit = move || {
                let saved = state_file::save(&dir, &identity);
                match &saved {
                    Ok(()) => drop(published.send_replace(Arc::new(identity.records))),
                    Err(_) => member.restore(Records::clone(&published.borrow())),
                }
                saved.map(|()| member)
            };
            member = tokio::task::spawn_blocking(commit).await??;
        }
        if member.lost_identity().is_some() {
            self.lost_identity.notify_one();
        }
        Ok(result)
    }

    /// Learns what another host has sent.
    pub async fn learn(&self, from: HostId, news: Records) -> Result<()> {
        let spare = rand::random();
        self.change(|own| own.learn(from, news, spare)).await?
    }

    /// Remembers an open connection, and the address by which the other host reaches this one, until the guard is dropped.
    pub fn add_contact(self: &Arc<Self>, peer: &Hello, direction: Direction) -> Contact {
        let mut contacts = self.contacts();
        contacts.next += 1;
        let number = contacts.next;
        contacts
            .open
            .insert(number, (peer.id, peer.your_address, direction));
        Contact {
            node: self.clone(),
            number,
        }
    }

    fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hosts that this one is connected to.
    pub fn connected(&self) -> BTreeSet<HostId> {
        self.contacts()
            .open
            .values()
            .map(|(host, ..)| *host)
            .collect()
    }

    /// Addresses at which others reach or see this host outside of the tunnel.
    pub fn seen_addresses(&self, direction: Direction) -> BTreeSet<SocketAddr> {
        let contacts = self.contacts();
        let addresses = contacts
            .open
            .values()
            .filter(|contact| contact.2 == direction)
            .map(|(_, address, _)| *address);
        addresses
            .filter(|address| !is_inside(address.ip()))
            .collect()
    }
}

pub struct Contact {
    node: Arc<Node>,
    number: u64,
}

impl Drop for Contact {
    fn drop(&mut self) {
        self.node.contacts().open.remove(&self.number);
    }
}

//! The state that all parts of a running mesh share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::address::{HostId, address, is_inside};
use crate::connection::{Hello, PROTOCOL};
use crate::handshake::Tls;
use crate::local::Local;
use crate::machine::Machine;
use crate::member::{Member, Standing};
use crate::records::{Host, Records};
use crate::secret::{HostKey, Secret};
use crate::state_file::{self, Identity};

pub struct Node {
    pub id: HostId,
    pub secret: Secret,
    pub private_key: HostKey,
    pub tls: Tls,
    pub local: Arc<Local>,
    dir: PathBuf,
    machine: Machine,
    /// The disk says that this host is [`Standing::Genuine`].
    is_genuine: Arc<AtomicBool>,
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
        machine: Machine,
        member: Member,
        secret: &Secret,
        private_key: HostKey,
        local: Arc<Local>,
    ) -> Result<Self> {
        let (records, _) = watch::channel(Arc::new(member.records().clone()));
        Ok(Self {
            id: member.id(),
            tls: Tls::new(secret)?,
            private_key,
            local,
            secret: secret.clone(),
            dir,
            machine,
            is_genuine: Arc::new((member.standing() == Standing::Genuine).into()),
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

    /// Leaves out this host's own record, until another host has shown that it knows no later one. The record of a restored
    /// host could replace that evidence, and the record of a clone would make the original look restored.
    pub fn to_tell(&self, mut records: Arc<Records>) -> Arc<Records> {
        if !self.is_genuine.load(Ordering::SeqCst) {
            Arc::make_mut(&mut records).hosts.remove(&self.id);
        }
        records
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
        let before = member.standing();
        let result = change(&mut member);
        // Whoever waits needs the lock, and so gets on only after the write.
        if member.lost_identity().is_some() {
            self.lost_identity.notify_one();
        }
        if *member.records() != **self.records.borrow() || member.standing() != before {
            let identity = Identity::of(&member, self.private_key.clone(), self.machine.clone());
            let (dir, published) = (self.dir.clone(), self.records.clone());
            let is_genuine = self.is_genuine.clone();
            // It keeps the lock and runs to its end, even if the caller is cancelled.
            let commit = move || {
                let former = published.borrow().clone();
                // Hosts advance their records all the time, which must not cut off one whose disk is full.
                if let Err(error) = state_file::save(&dir, &identity)
                    && (member.standing() != before
                        || !identity.records.is_only_later_than(&former, identity.id))
                {
                    member.restore(Records::clone(&former), before);
                    return Err(error);
                }
                is_genuine.store(member.standing() == Standing::Genuine, Ordering::SeqCst);
                published.send_replace(Arc::new(identity.records));
                Ok(())
            };
            tokio::task::spawn_blocking(commit).await??;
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
        self.contacts.lock()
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

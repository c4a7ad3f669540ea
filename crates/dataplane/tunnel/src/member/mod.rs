//! The state that a node of a swarm has beyond that of any other peer.

pub mod message;
pub mod mtu;
pub mod noise;
mod primitives;
pub mod punch;
mod replays;
pub mod sessions;

use std::net::Ipv4Addr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use crate::config::KeyKind;
use crate::endpoints::Route;
use crate::host_key::{HostKey, PublicKey};
use mtu::Mtu;
use noise::Pair;
use parking_lot::{Mutex, MutexGuard};
use punch::{Distance, Punch};
use replays::Replays;
use sessions::{Ciphers, Sessions};

pub struct Member {
    pub public_key: PublicKey,
    /// The virtual addresses of this node and of the member.
    addresses: [Ipv4Addr; 2],
    lasting: OnceLock<Option<Box<Lasting>>>,
    contact: Mutex<Contact>,
    /// It has timers that run out in less than a second.
    pub is_awake: AtomicBool,
}

/// The keys that follow from the static keys of two nodes.
pub struct Lasting {
    pub pair: Pair,
    /// They encrypt messages between the tunnels, and never data.
    pub ciphers: Ciphers,
}

pub struct Contact {
    pub sessions: Sessions,
    pub punch: Punch,
    pub distance: Distance,
    pub replays: Replays,
    mtu: Mtu,
    pub measured_route: Option<Route>,
}

impl Member {
    pub fn new(addresses: [Ipv4Addr; 2], public_key: PublicKey) -> Self {
        Self {
            public_key,
            addresses,
            lasting: OnceLock::new(),
            contact: Mutex::new(Contact {
                sessions: Sessions::new(addresses),
                punch: Punch::default(),
                distance: Distance::default(),
                replays: Replays::default(),
                mtu: Mtu::default(),
                measured_route: None,
            }),
            is_awake: AtomicBool::new(false),
        }
    }

    /// The same node after one of the two has got another key. Its sessions last until both have heard of that.
    pub fn with_new_key(&self, public_key: PublicKey) -> Self {
        let next = Self::new(self.addresses, public_key);
        let sessions = self.contact().sessions.outdated();
        next.contact().sessions = sessions;
        next
    }

    /// Computes the keys at the first call. Returns `None` if the public key is unusable.
    pub fn lasting(&self, own: &HostKey, prologue: &[u8]) -> Option<&Lasting> {
        let compute = || {
            let pair = Pair::new(own, self.public_key, prologue);
            let [own, peer] = self.addresses.map(|address| address.octets());
            let secrets = [
                pair.derive([own, peer].as_flattened())?,
                pair.derive([peer, own].as_flattened())?,
            ];
            let ciphers = Ciphers::new(KeyKind::Bootstrap, self.addresses, secrets)?;
            Some(Box::new(Lasting { pair, ciphers }))
        };
        self.lasting.get_or_init(compute).as_deref()
    }

    /// Must not be called while another contact or any peer's paths are locked.
    pub fn contact(&self) -> MutexGuard<'_, Contact> {
        self.contact.lock()
    }
}

impl Contact {
    /// The MTU of the route in use. That of the former route is forgotten.
    pub fn mtu(&mut self, route: Route) -> &mut Mtu {
        if self.measured_route.replace(route) != Some(route) {
            self.mtu.reset();
        }
        &mut self.mtu
    }
}

//! The network namespaces that this daemon works in, with its netlink sockets in each.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use crate::error::Error;
use crate::netlink::wire::{self, Msg};
use crate::netlink::{Protocol, Socket};
use crate::netns::{self, within};
use crate::row::Ns;
use crate::rtnetlink::link;

const RTM_NEWNSID: u16 = 88;
const RTM_GETNSID: u16 = 90;
const NETNSA_NSID: u16 = 1;
const NETNSA_FD: u16 = 3;

/// The number of named namespaces whose sockets stay open.
const MAX_OPEN: usize = 16;

/// An open namespace and our sockets in it.
pub struct Namespace {
    fd: OwnedFd,
    pub rtnetlink: Socket,
    netfilter: Option<Socket>,
    /// Its id as seen from the host's namespace. Notifications carry this id.
    id: Option<i32>,
    /// When it was used last, by the count of all uses.
    used: u64,
}

impl Namespace {
    fn new(fd: OwnedFd, rtnetlink: Socket) -> Self {
        Self {
            fd,
            rtnetlink,
            netfilter: None,
            id: None,
            used: 0,
        }
    }

    fn open(fd: OwnedFd) -> io::Result<Self> {
        let rtnetlink = within(fd.as_fd(), || Socket::open(Protocol::Route))??;
        Ok(Self::new(fd, rtnetlink))
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// The socket for nftables and connection tracking, opened on first use.
    pub fn netfilter(&mut self) -> io::Result<&mut Socket> {
        if self.netfilter.is_none() {
            let socket = within(self.fd.as_fd(), || Socket::open(Protocol::Netfilter))??;
            self.netfilter = Some(socket);
        }
        self.netfilter
            .as_mut()
            .ok_or_else(|| io::Error::other("no netfilter socket"))
    }

    /// Opens a socket for a protocol that is rarely needed.
    pub fn socket(&self, protocol: Protocol) -> io::Result<Socket> {
        Ok(within(self.fd.as_fd(), || Socket::open(protocol))??)
    }

    /// Whether a netfilter notification with this port id is about a change that we made.
    pub fn is_own_netfilter_port(&self, port: u32) -> bool {
        self.netfilter.as_ref().is_some_and(|s| s.port() == port)
    }
}

pub struct Namespaces {
    /// The directory of named namespaces.
    dir: PathBuf,
    host: Namespace,
    named: BTreeMap<String, Namespace>,
    /// Those without sockets, with their ids. They stay open, so that a name can be restored that somebody has removed.
    resting: BTreeMap<String, (OwnedFd, Option<i32>)>,
    names_by_id: BTreeMap<i32, String>,
    uses: u64,
}

impl Namespaces {
    /// The calling thread's namespace becomes the host's.
    pub fn new(dir: PathBuf) -> Result<Self, Error> {
        let host = netns::current()
            .and_then(Namespace::open)
            .map_err(|e| Error::new("cannot open a netlink socket in the daemon's namespace", e))?;
        netns::prepare_dir(&dir).map_err(|e| {
            Error::new(
                format!("cannot prepare {} for network namespaces", dir.display()),
                e,
            )
        })?;
        Ok(Self {
            dir,
            host,
            named: BTreeMap::new(),
            resting: BTreeMap::new(),
            names_by_id: BTreeMap::new(),
            uses: 0,
        })
    }

    /// Returns a namespace, and opens it if necessary.
    pub fn get(&mut self, ns: &Ns) -> Result<&mut Namespace, Error> {
        let Ns::Named(name) = ns else {
            return Ok(&mut self.host);
        };
        if !self.named.contains_key(name) {
            let path = netns::file_of(&self.dir, name)?;
            let resting = self.resting.get(name);
            let fd = resting.map_or_else(|| netns::open(&path), |(fd, _)| fd.try_clone());
            let namespace = fd
                .and_then(Namespace::open)
                .map_err(|e| Error::new(format!("cannot enter network namespace {name}"), e))?;
            match self.resting.remove(name) {
                Some((_, id)) => drop(
                    self.named
                        .insert(name.clone(), Namespace { id, ..namespace }),
                ),
                None => self.add(name, namespace),
            }
        }
        let namespace = self
            .named
            .get_mut(name)
            .ok_or_else(|| Error::new(format!("network namespace {name}"), "is gone"))?;
        self.uses += 1;
        namespace.used = self.uses;
        Ok(namespace)
    }

    /// Closes the sockets in all namespaces but those that were used last.
    pub fn close_unused_sockets(&mut self) {
        let mut uses: Vec<u64> = self
            .named
            .values()
            .map(|namespace| namespace.used)
            .collect();
        uses.sort_unstable();
        let Some(oldest_kept) = uses.len().checked_sub(MAX_OPEN).map(|at| uses[at]) else {
            return;
        };
        let unused = self
            .named
            .extract_if(.., |_, namespace| namespace.used < oldest_kept);
        self.resting
            .extend(unused.map(|(name, namespace)| (name, (namespace.fd, namespace.id))));
    }

    fn add(&mut self, name: &str, mut namespace: Namespace) {
        namespace.id = namespace_id(&mut self.host.rtnetlink, namespace.fd.as_fd());
        if namespace.id.is_none() {
            tracing::warn!(
                netns = name,
                "cannot get an id for the network namespace: changes by others are only noticed by the periodic check"
            );
        }
        self.names_by_id
            .extend(namespace.id.map(|id| (id, name.to_owned())));
        self.named.insert(name.to_owned(), namespace);
    }

    /// Finds the namespace that a notification is about, by the id in it.
    pub fn by_id(&self, id: Option<i32>) -> Option<Ns> {
        match id {
            None => Some(Ns::Host),
            Some(id) => self.names_by_id.get(&id).cloned().map(Ns::Named),
        }
    }

    /// Closes our file descriptors in a namespace, which otherwise keep it alive.
    pub fn close(&mut self, ns: &Ns) {
        let Ns::Named(name) = ns else { return };
        let open = self.named.remove(name).and_then(|namespace| namespace.id);
        if let Some(id) = open.or_else(|| self.resting.remove(name)?.1) {
            self.names_by_id.remove(&id);
        }
    }

    /// Returns a namespace if it is open.
    pub fn opened(&self, ns: &Ns) -> Option<&Namespace> {
        match ns {
            Ns::Host => Some(&self.host),
            Ns::Named(name) => self.named.get(name),
        }
    }

    /// Creates a namespace unless it exists, and sets its `lo` up. Returns whether it was created.
    pub fn ensure(&mut self, name: &str) -> Result<bool, Error> {
        let failed =
            |e: io::Error| Error::new(format!("cannot create network namespace {name}"), e);
        let path = netns::file_of(&self.dir, name)?;
        let existed = netns::is_namespace(&path);
        if !existed {
            fs::OpenOptions::new()
                .create(true)
                .append(true)
                .open(&path)
                .map_err(failed)?;
            let resting = self.resting.get(name).map(|(fd, _)| fd.as_fd());
            let created = match self.named.get(name).map(Namespace::fd).or(resting) {
                // Somebody unmounted it, but we still have it open and it is in use.
                Some(fd) => netns::mount(fd, &path),
                None => netns::create(&path, || Ok(Socket::open(Protocol::Route)?))
                    .map(|(fd, socket)| self.add(name, Namespace::new(fd, socket))),
            };
            created
                .inspect_err(|_| drop(fs::remove_file(&path)))
                .map_err(failed)?;
        }
        let up = link::up(link::LOOPBACK);
        self.get(&Ns::Named(name.to_owned()))?
            .rtnetlink
            .request(up)
            .map_err(|nack| failed(nack.errno.into()))?;
        Ok(!existed)
    }

    /// Removes the name of a namespace. The kernel destroys the namespace when nobody uses it any more.
    pub fn remove(&mut self, name: &str) -> Result<(), Error> {
        let path = netns::file_of(&self.dir, name)?;
        self.close(&Ns::Named(name.to_owned()));
        netns::unmount(&path)
            .map_err(|e| Error::new(format!("cannot unmount network namespace {name}"), e))?;
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Error::new(
                format!("cannot remove network namespace {name}"),
                e,
            )),
            _ => Ok(()),
        }
    }

    pub fn exists(&self, name: &str) -> bool {
        netns::file_of(&self.dir, name).is_ok_and(|path| netns::is_namespace(&path))
    }

    /// All names in our directory, including empty files that were left by a reboot.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    }
}

/// Returns the id of a namespace as seen from the socket's namespace, and assigns one if it has none.
fn namespace_id(socket: &mut Socket, ns: BorrowedFd<'_>) -> Option<i32> {
    let message = |kind: u16| {
        let mut msg = Msg::new(kind, 0, &[0; 4]);
        msg.u32(NETNSA_FD, ns.as_raw_fd() as u32);
        msg
    };
    for attempt in 0..2 {
        if attempt > 0 {
            let mut new = message(RTM_NEWNSID);
            new.put(NETNSA_NSID, &(-1i32).to_ne_bytes());
            // This fails if somebody else assigned an id in between. The next request returns it.
            let _ = socket.request(new);
        }
        let (_, body) = socket.request(message(RTM_GETNSID)).ok()??;
        let id = wire::attr(body.get(4..)?, NETNSA_NSID)?;
        let id = i32::from_ne_bytes(id.try_into().ok()?);
        if id >= 0 {
            return Some(id);
        }
    }
    None
}

//! A container's `hosts` and `resolv.conf`. Containers have them bind-mounted, so they are always overwritten in place.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::path::Path;

use encodings::printable;
use engine_types::{Error, Result};
use rustix::fs::OFlags;
use sha2::{Digest, Sha256};

use crate::context::Context;
use crate::model::{GATEWAY_BRIDGE, Mode, Sandbox};
use crate::resolv_conf::{Kind, Overrides, Rendered, ResolvConf, parse_servers};
use crate::state::State;

/// Only so much of a file is read. A container can give its files any size.
const FILE_LIMIT: usize = 1 << 20;

const LOCALHOST: &str = "127.0.0.1\tlocalhost\n";
const LOCALHOST_V6: &str = "::1\tlocalhost ip6-localhost ip6-loopback
fe00::\tip6-localnet
ff00::\tip6-mcastprefix
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
";

/// Writes both files of a container.
pub(crate) fn write_files(context: &Context, sandbox: &Sandbox) -> Result<()> {
    if sandbox.is_ingress() || !sandbox.spec.role.is_own() {
        return Ok(());
    }
    let (hosts, conf, has_route) = {
        let state = context.state();
        let conf = resolv_conf(&state, sandbox, &context.resolvers.overrides)?;
        (
            hosts(&state, sandbox),
            conf,
            state.has_default_route(sandbox),
        )
    };
    // A container without a resolver keeps its servers if the host's have become unreachable for it since its start.
    let loses_servers = has_route && ResolvConf::parse(&conf.text).nameservers.is_empty();
    write(sandbox, &hosts, (!loses_servers).then_some(&conf.text))
}

/// Docker's `hosts`: fixed lines, `--add-host`, legacy links, then the container's name at each of its addresses.
///
/// A container with the host's namespace gets a copy of the host's file, unless there is something to add.
fn hosts(state: &State, sandbox: &Sandbox) -> String {
    let spec = &sandbox.spec;
    if spec.mode == Mode::Host
        && spec.extra_hosts.is_empty()
        && let Ok(unchanged) = disk::read_text("/etc/hosts")
    {
        return unchanged;
    }
    let ipv6 = !spec.ipv6_disabled;
    let mut text = [LOCALHOST, if ipv6 { LOCALHOST_V6 } else { "" }].concat();
    for entry in &spec.extra_hosts {
        // An earlier release may have stored an invalid entry.
        let Ok((name, ip)) = engine_types::syntax::parse_extra_host(entry) else {
            continue;
        };
        let ips = ip.map_or_else(|| host_gateway(state), |ip| vec![ip]);
        for ip in ips.into_iter().filter(|ip: &IpAddr| ipv6 || ip.is_ipv4()) {
            let _ = writeln!(text, "{ip}\t{name}");
        }
    }
    for linked in state.legacy_links(sandbox) {
        let mut names = vec![linked.alias];
        for name in [&*linked.to.spec.hostname, linked.to.spec.name()] {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        for ip in linked.endpoint.ips() {
            let _ = writeln!(text, "{ip}\t{}", printable(&names.join(" ")));
        }
    }
    let full = match spec.domainname.as_str() {
        "" => spec.hostname.clone(),
        domain => format!("{}.{domain}", spec.hostname),
    };
    // A template or an earlier release may have given these any character.
    let full = printable(&full);
    let names = match full.split_once('.') {
        Some((short, _)) => format!("{full} {short}"),
        None => full,
    };
    let is_shown = |network: &str| {
        let network = state.network(network);
        network.is_ok_and(|n| !n.ingress && n.name != GATEWAY_BRIDGE)
    };
    let mut shown = Vec::from_iter(sandbox.endpoints.iter().filter(|e| is_shown(&e.network)));
    // A task that only publishes ports needs an address for its name too.
    if shown.is_empty() {
        shown.extend(sandbox.endpoints.iter().filter(|e| !e.is_gateway));
    }
    for ip in shown.into_iter().flat_map(|e| e.ips()) {
        if ipv6 || ip.is_ipv4() {
            let _ = writeln!(text, "{ip}\t{names}");
        }
    }
    text
}

/// The addresses that `host-gateway` stands for: those that the daemon was given, or else the host's on the default bridge.
pub(crate) fn host_gateway(state: &State) -> Vec<IpAddr> {
    if !state.host_gateway.is_empty() {
        return state.host_gateway.clone();
    }
    let bridge = state.resolve("bridge").into_iter();
    let pools = bridge.flat_map(|network| &network.pools);
    pools.filter_map(|pool| pool.gateway).collect()
}

/// The container's settings replace the daemon's, which replace the host's.
pub(crate) fn resolv_conf(
    state: &State,
    sandbox: &Sandbox,
    daemon: &Overrides,
) -> Result<Rendered> {
    fn or<T: Clone>(own: Vec<T>, daemon: &[T]) -> Vec<T> {
        if own.is_empty() { daemon.to_vec() } else { own }
    }
    let spec = &sandbox.spec;
    let words = |list: &[String]| list.iter().map(|word| printable(word)).collect();
    let overrides = Overrides {
        nameservers: or(parse_servers(&spec.dns)?, &daemon.nameservers),
        search: or(words(&spec.dns_search), &daemon.search),
        options: or(words(&spec.dns_options), &daemon.options),
    };
    let kind = match spec.mode {
        Mode::Host => Kind::Host,
        _ if state.needs_resolver(sandbox) => Kind::Internal,
        _ => Kind::Legacy,
    };
    let ipv6 = sandbox.endpoints.iter().any(|e| e.ipv6.is_some());
    let (host, source) = match kind {
        Kind::Legacy => ResolvConf::behind_stub()?,
        Kind::Internal | Kind::Host => ResolvConf::of_host()?,
    };
    let mut rendered = host.render(source, kind, &overrides, ipv6);
    if kind == Kind::Host
        && overrides.is_empty()
        && let Ok(unchanged) = disk::read_text(source)
    {
        rendered.text = unchanged;
    }
    Ok(rendered)
}

/// Writes both files, but keeps a `resolv.conf` that the user has edited.
fn write(sandbox: &Sandbox, hosts: &str, resolv_conf: Option<&String>) -> Result<()> {
    let dir = &sandbox.spec.dir;
    let failed = |file: &str| {
        let path = dir.join(file);
        move |error: io::Error| Error::system(format!("cannot write {}: {error}", path.display()))
    };
    std::fs::create_dir_all(dir).map_err(failed(""))?;
    match sandbox.spec.mode {
        Mode::Private | Mode::Host => write_hosts(sandbox, hosts).map_err(failed("hosts"))?,
        Mode::Container(_) => return Ok(()),
    }
    let Some(resolv_conf) = resolv_conf else {
        return Ok(());
    };
    let path = dir.join("resolv.conf");
    let hash_path = dir.join("resolv.conf.hash");
    if is_edited(&path, &hash_path) {
        return Ok(());
    }
    if read_start(&path, FILE_LIMIT).is_ok_and(|present| present != resolv_conf.as_bytes()) {
        // After a power cut, the old hash beside the new text would look like an edit, and so would the reverse.
        disk::remove_file(&hash_path, disk::Survives::Crash).map_err(failed("resolv.conf.hash"))?;
    }
    let hash = digest(resolv_conf.as_bytes());
    let written = put(&path, resolv_conf).and_then(|()| put(&hash_path, &hash));
    if written.is_err() {
        // With a hash that does not match, the file would count as edited for ever.
        let _ = std::fs::remove_file(&hash_path);
    }
    written.map_err(failed("resolv.conf"))
}

/// Keeps the user's edits for as long as the sandbox exists. `hosts.last` has its id and the lines that were ours last time.
fn write_hosts(sandbox: &Sandbox, ours: &str) -> io::Result<()> {
    let path = sandbox.spec.dir.join("hosts");
    let last_path = path.with_extension("last");
    let head = format!("{}\n", sandbox.id);
    let last = std::fs::read_to_string(&last_path).unwrap_or_default();
    let present = disk::found(read_start(&path, FILE_LIMIT))?.unwrap_or_default();
    let mut text = ours.to_owned();
    if let Some(last) = last.strip_prefix(&head)
        && present != last.as_bytes()
        && present.len() < FILE_LIMIT
    {
        let present = String::from_utf8_lossy(&present);
        let [old, new] = [last, ours].map(|text| HashSet::<_>::from_iter(text.lines()));
        let kept = present
            .lines()
            .filter(|line| old.contains(line) == new.contains(line));
        let added = ours.lines().filter(|line| !old.contains(line));
        text = kept.chain(added).flat_map(|line| [line, "\n"]).collect();
    }
    let written = put(&path, &text).and_then(|()| put(&last_path, &(head + ours)));
    if written.is_err() {
        // Otherwise our new lines would count as the user's.
        let _ = std::fs::remove_file(&last_path);
    }
    written
}

/// Neither file is synced, so a power cut may have emptied either. A file that the user has emptied is younger than its hash.
fn is_edited(path: &Path, hash_path: &Path) -> bool {
    let (Ok(content), Ok(hash)) = (
        read_start(path, FILE_LIMIT),
        std::fs::read_to_string(hash_path),
    ) else {
        return false;
    };
    if !hash.starts_with("sha256:") || digest(&content) == hash {
        return false;
    }
    let is_lost = content.iter().all(|byte| *byte == 0);
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    !is_lost || modified(path) > modified(hash_path)
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

fn put(path: &Path, content: &str) -> io::Result<()> {
    if read_start(path, content.len() + 1).is_ok_and(|present| present == content.as_bytes()) {
        return Ok(());
    }
    // Truncating first would free the file's blocks, and a full disk may not give them back.
    let mut file = open(path, OFlags::WRONLY | OFlags::CREATE)?;
    file.write_all(content.as_bytes())?;
    file.set_len(content.len() as u64)
}

/// Reads the first `length` bytes of a file.
fn read_start(path: &Path, length: usize) -> io::Result<Vec<u8>> {
    let (file, mut bytes) = (open(path, OFlags::RDONLY)?, Vec::new());
    file.take(length as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Opens a file without waiting for a lease (`F_SETLEASE`) that the container holds on it.
fn open(path: &Path, flags: OFlags) -> io::Result<std::fs::File> {
    let flags = flags | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, rustix::fs::Mode::from_raw_mode(0o666))?.into())
}

//! The resolver of a sandbox at 127.0.0.11: its sockets, and what it answers from.

use std::cmp::Reverse;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use dns::{Cache, Dial, NetworkView, Resolver, Upstream, View};
use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns};
use tokio::runtime::Handle;

use super::files::resolv_conf;
use crate::context::Context;
use crate::model::{Sandbox, Scope};
use crate::resolv_conf::{RESOLVER, Rendered, ResolvConf};
use crate::state::{RunningResolver, State, parse_links};

const DNS: u16 = 53;
/// How often the host's `resolv.conf` is read.
const HOST_FILE_INTERVAL: Duration = Duration::from_secs(2);

/// Opens the resolver's sockets inside the sandbox and starts it, unless it runs already.
pub(crate) async fn start_resolver(context: &Context, container: &str, ns: &Ns) -> Result<()> {
    if context.state().resolvers.contains_key(container) {
        return Ok(());
    }
    let failed = |error: io::Error| {
        Error::system(format!(
            "cannot start the sandbox's resolver at {RESOLVER}: {error}"
        ))
    };
    let (udp, tcp) = context.run_in(ns, open).await?.map_err(failed)?;
    let udp_port = udp.local_addr().map_err(failed)?.port();
    let tcp_port = tcp.local_addr().map_err(failed)?.port();
    let view = Arc::new(ArcSwap::default());
    let dialer = Arc::new(Dialer {
        kernel: context.kernel.clone(),
        ns: ns.clone(),
        runtime: Handle::current(),
    });
    let resolver = Resolver::serve(udp, tcp, view.clone(), dialer).map_err(failed)?;
    let running = RunningResolver {
        _resolver: resolver,
        view,
        udp_port,
        tcp_port,
    };
    let mut state = context.state();
    state.resolvers.insert(container.to_owned(), running);
    Ok(())
}

fn open() -> io::Result<(UdpSocket, TcpListener)> {
    Ok((
        UdpSocket::bind((RESOLVER, 0))?,
        TcpListener::bind((RESOLVER, 0))?,
    ))
}

/// Updates what the sandbox's resolver answers from, after a change of its networks or of the host's name servers. Changes of
/// names on these networks do not need this.
pub(crate) fn update_resolver(context: &Context, container: &str) {
    let state = context.state();
    if let Some(running) = state.resolvers.get(container)
        && let Some(sandbox) = state.sandboxes.get(container)
        && let Ok(conf) = resolv_conf(&state, sandbox, &context.dns)
    {
        running.view.store(Arc::new(view(&state, sandbox, &conf)));
    }
}

/// Updates all resolvers when the host's `resolv.conf` changes: a laptop joins another network, for example, or a VPN starts.
/// Ends when the context is dropped.
pub(crate) async fn follow_host_resolv_conf(context: Weak<Context>) {
    let mut known = ResolvConf::of_host();
    loop {
        tokio::time::sleep(HOST_FILE_INTERVAL).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let conf = ResolvConf::of_host();
        if conf != known {
            tracing::info!("the host's resolv.conf has changed");
            known = conf;
            let containers: Vec<_> = context.state().resolvers.keys().cloned().collect();
            containers.iter().for_each(|c| update_resolver(&context, c));
        }
    }
}

/// The zones and servers that a sandbox's resolver uses. Shared networks come first, then those with the highest gateway
/// priority, then by name.
fn view(state: &State, sandbox: &Sandbox, conf: &Rendered) -> View {
    let endpoints = sandbox.endpoints.iter().filter_map(|endpoint| {
        let entry = state.networks.get(&endpoint.network)?;
        let network = &entry.network;
        (state.has_names(network) && !network.ingress).then_some((endpoint, entry))
    });
    let mut endpoints: Vec<_> = endpoints.collect();
    endpoints.sort_by_key(|(endpoint, entry)| {
        let priority = Reverse(endpoint.settings.gw_priority);
        let is_local = entry.network.scope == Scope::Local;
        (is_local, priority, &entry.network.name)
    });
    let networks = endpoints.into_iter().map(|(endpoint, entry)| NetworkView {
        zone: entry.zone.clone(),
        links: parse_links(endpoint.settings.links.as_deref())
            .map(|(target, alias)| (alias.to_lowercase(), target.to_lowercase()))
            .collect(),
    });
    let networks: Vec<NetworkView> = networks.collect();
    // A sandbox without a default route must not reach the outside by way of the host's servers. Servers that the user named
    // are asked from the sandbox itself, and may be on its own networks.
    let may_ask = !conf.from_host || state.has_default_route(sandbox);
    let upstreams = conf.upstreams.iter().filter(|_| may_ask);
    let upstreams = upstreams.map(|ip| Upstream {
        addr: SocketAddr::new(*ip, DNS),
        from_host: conf.from_host,
    });
    let upstreams: Vec<Upstream> = upstreams.collect();
    let cache = match conf.from_host {
        true => state.caches.get(&upstreams),
        false => own_cache(state, sandbox, &networks, &upstreams),
    };
    View {
        networks,
        upstreams,
        cache,
        ndots_set: conf.ndots_set,
    }
}

/// The cache for servers that are asked from within the sandbox. It is kept as long as the sandbox is on the same networks,
/// because on others different servers may have the same addresses.
fn own_cache(
    state: &State,
    sandbox: &Sandbox,
    networks: &[NetworkView],
    upstreams: &[Upstream],
) -> Arc<Cache> {
    let running = state.resolvers.get(&sandbox.spec.container_id);
    let former = running.map(|running| running.view.load_full());
    let is_same = |former: &Arc<View>| {
        let zones = |networks: &[NetworkView]| -> Vec<_> {
            networks.iter().map(|n| Arc::as_ptr(&n.zone)).collect()
        };
        former.upstreams == upstreams && zones(&former.networks) == zones(networks)
    };
    let cache = former.filter(is_same).map(|former| former.cache.clone());
    cache.unwrap_or_default()
}

/// Connects to name servers from the sandbox's namespace or the host's.
struct Dialer {
    kernel: Arc<dyn KernelNetwork>,
    ns: Ns,
    runtime: Handle,
}

impl Dialer {
    fn open<T: Send + 'static>(
        &self,
        upstream: Upstream,
        open: fn(SocketAddr) -> io::Result<T>,
    ) -> io::Result<T> {
        let ns = match upstream.from_host {
            true => &Ns::Host,
            false => &self.ns,
        };
        let job = netstate::run_in(self.kernel.as_ref(), ns, move || open(upstream.addr));
        self.runtime.block_on(job).map_err(io::Error::other)?
    }
}

impl Dial for Dialer {
    fn udp(&self, upstream: Upstream) -> io::Result<UdpSocket> {
        self.open(upstream, dns::open_udp)
    }
    fn tcp(&self, upstream: Upstream) -> io::Result<TcpStream> {
        self.open(upstream, dns::open_tcp)
    }
}

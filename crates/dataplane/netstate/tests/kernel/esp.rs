//! Packets that the kernel encrypts. Skipped on kernels without ESP; `make test-all PARTS=vm` runs this on one that has it.

use std::net::Ipv4Addr;

use crate::common::*;
use netstate::{EspKey, EspPolicy, LinkKind, NetState, Ns, Row, SecretKey};

const HOSTS: [u8; 2] = [1, 2];

/// Host `n` has the address 192.0.2.n, also in its namespace `inner<n>`, whose only link encrypts.
fn underlay(host: u8) -> Ipv4Addr {
    [192, 0, 2, host].into()
}

fn outer(host: u8) -> Ns {
    named(&format!("h{host}"))
}

/// Two hosts on one wire.
async fn wire(state: &NetState) {
    let mut rows = vec![Row::Link(veth(outer(1), "eth0", None, ("h2", "eth0")))];
    for host in HOSTS {
        rows.push(Row::Netns(outer(host)));
        rows.push(address(
            outer(host),
            "eth0",
            &format!("{}/24", underlay(host)),
        ));
    }
    state.set("wire", rows).await.unwrap();
}

async fn device(state: &NetState, host: u8) {
    let inner = named(&format!("inner{host}"));
    let own = underlay(host);
    let kind = LinkKind::Xfrm {
        outside: outer(host),
    };
    let other = format!("{}/32", underlay(3 - host));
    let rows = vec![
        Row::Netns(inner.clone()),
        Row::Link(link(inner.clone(), "esp0", kind)),
        address(inner.clone(), "esp0", &format!("{own}/32")),
        route(inner, &other, None, "esp0"),
    ];
    state.set(&format!("device{host}"), rows).await.unwrap();
}

/// `spis`: the first encrypts, all decrypt.
async fn keys(state: &NetState, host: u8, spis: &[u32]) {
    let ns = outer(host);
    let (own, other) = (underlay(host), underlay(3 - host));
    let mut rows = Vec::new();
    for (from, to) in [(own, other), (other, own)] {
        rows.push(Row::EspPolicy(EspPolicy {
            ns: ns.clone(),
            from,
            to,
            spi: (from == own).then_some(spis[0]),
        }));
        rows.extend(spis.iter().map(|spi| {
            Row::EspKey(EspKey {
                ns: ns.clone(),
                from,
                to,
                spi: *spi,
                key: SecretKey([*spi as u8; 16]),
            })
        }));
    }
    state.set(&format!("keys{host}"), rows).await.unwrap();
}

fn reaches() -> bool {
    try_in("inner1", "ping -c1 -W1 192.0.2.2")
}

#[lab::test(quick)]
fn packets_pass_only_with_keys() {
    if !netstate::has_esp() {
        return lab::skip("this kernel has no ESP");
    }
    isolated(|| async {
        let state = start().await;
        wire(&state).await;
        for host in HOSTS {
            device(&state, host).await;
        }
        assert!(!reaches(), "there is no key");
        for host in HOSTS {
            keys(&state, host, &[301, 300, 302]).await;
        }
        assert!(reaches());
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());

        // Somebody deletes a policy and changes a key.
        run_in("h1", "ip xfrm policy flush");
        let id = "src 192.0.2.1 dst 192.0.2.2 proto esp spi 301";
        run_in("h1", &format!("ip xfrm state delete {id}"));
        assert!(!reaches());
        let healed = state.audit().await.unwrap().join("\n");
        assert!(
            healed.contains("esp key 0x0000012d from 192.0.2.1 to 192.0.2.2 netns h1 was missing")
                && !healed.contains("[45, 45"),
            "{healed}"
        );
        assert!(reaches());

        // After a restart, packets never stop, although the keys are declared later than the device.
        drop(state);
        let state = start().await;
        wire(&state).await;
        for host in HOSTS {
            device(&state, host).await;
        }
        assert_eq!(state.remove_leftovers().await.unwrap(), 0);
        assert!(reaches());
        for host in HOSTS {
            keys(&state, host, &[302, 301, 303]).await;
            assert!(reaches(), "one host has the next keys");
        }
        // The oldest key was declared before the restart.
        state.audit().await.unwrap();
        let left = run_in("h1", "ip xfrm state");
        assert!(!left.contains("0x0000012c") && left.contains("0x0000012f"));

        for host in HOSTS {
            state.remove(&format!("keys{host}")).await.unwrap();
            state.remove(&format!("device{host}")).await.unwrap();
        }
        for what in ["state", "policy"] {
            assert_eq!(run_in("h1", &format!("ip xfrm {what}")), "");
        }
    });
}

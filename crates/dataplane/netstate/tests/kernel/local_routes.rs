//! A loopback address for sockets that are bound to another link.

use crate::common::*;
use netstate::{Ns, Row};

#[lab::test(quick)]
fn each_link_has_its_own_which_is_put_back_and_adopted() {
    isolated(|| async {
        let rows = |links: &[&str]| {
            Vec::from_iter(links.iter().map(|link| Row::LocalRoute {
                ns: Ns::Host,
                link: (*link).into(),
                ip: [127, 0, 0, 11].into(),
            }))
        };
        let is_local =
            |link| run(&format!("ip route get 127.0.0.11 oif {link}")).starts_with("local");
        let kept = || ["a", "b"].map(is_local);
        run("ip link set lo up");
        run("ip link add name a type veth peer name b");
        run("ip link set dev a up");
        run("ip link set dev b up");
        assert_eq!(kept(), [false; 2]);
        let state = start().await;
        state.set("dns", rows(&["a", "b"])).await.unwrap();
        assert_eq!(kept(), [true; 2]);
        run("ip route del local 127.0.0.11 dev b table local");
        within_a_second("the route is back", || is_local("b")).await;

        drop(state);
        let state = start().await;
        state.set("dns", rows(&["a", "b"])).await.unwrap();
        assert_eq!(state.audit().await.unwrap(), [""; 0]);
        state.set("dns", rows(&["b"])).await.unwrap();
        assert_eq!(kept(), [false, true]);
    });
}

//! Settings of the host that are dangerous alone: IP forwarding and `route_localnet`.

use crate::common::*;
use netstate::nft::{Family, Table};
use netstate::{Ns, Row};

#[lab::test(quick)]
fn repairing_forwarding_counts_as_enabling_it() {
    isolated(|| async {
        let restriction = Row::NftTable(Table {
            ns: Ns::Host,
            family: Family::Ip,
            name: "restriction".into(),
        });
        run("sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.lo.tag=5");
        let state = start().await;
        state
            .restrict_forwarding([vec![restriction], vec![]])
            .await
            .unwrap();
        let rows = vec![Row::host_forwarding(false)];
        state.set("network", rows).await.unwrap();
        assert_eq!(run("nft list tables"), "");
        assert!(!state.undo_forwarding().await.unwrap());

        run("sysctl -w net.ipv4.ip_forward=0");
        state.audit().await.unwrap();
        assert_eq!(run("nft list tables").trim(), "table ip restriction");
        let values = || run("sysctl -n net.ipv4.ip_forward net.ipv4.conf.lo.tag | xargs");
        assert_eq!(values().trim(), "1 16777221");
        assert!(state.undo_forwarding().await.unwrap());
        assert_eq!(values().trim(), "0 5");
    });
}

#[lab::test(quick)]
fn route_localnet_comes_and_goes_with_its_filter() {
    isolated(|| async {
        run("ip link add theirs up type bridge");
        let found = || {
            let sysctl = run("sysctl -n net.ipv4.conf.theirs.route_localnet");
            let filters = run("tc filter show dev theirs ingress");
            (sysctl.trim() == "1", filters.contains("bytecode"))
        };
        let state = start().await;
        let row = Row::RouteLocalnet {
            ns: Ns::Host,
            link: "theirs".into(),
        };
        state.set("network", vec![row]).await.unwrap();
        assert_eq!(found(), (true, true));
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
        run("tc qdisc del dev theirs clsact");
        assert_eq!(state.audit().await.unwrap().len(), 1);
        assert_eq!(found(), (true, true));
        state.remove("network").await.unwrap();
        assert_eq!(found(), (false, false));
    });
}

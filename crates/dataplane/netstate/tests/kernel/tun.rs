//! TUN devices exist without a process, and heal like other links.

use crate::common::{address, isolated, link, run, start, try_run, within_a_second};
use netstate::{Link, LinkKind, Ns, Row};

#[lab::test(quick)]
fn tun_device_exists_until_its_row_is_removed() {
    isolated(async || {
        let state = start().await;
        let device = Row::Link(Link {
            mtu: Some(1458),
            ..link(Ns::Host, "tunnel0", LinkKind::Tun)
        });
        let rows = vec![device, address(Ns::Host, "tunnel0", "10.99.0.1/32")];
        state.set("mesh", rows.clone()).await.unwrap();
        let details = run("ip -d link show tunnel0");
        for expected in [
            "mtu 1458",
            "tun type tun",
            "vnet_hdr",
            "multi_queue",
            "persist on",
        ] {
            assert!(details.contains(expected), "{expected}: {details}");
        }
        run("ip link delete tunnel0");
        within_a_second("the device is back with its address", || {
            try_run("ip address show tunnel0").1.contains("10.99.0.1")
        })
        .await;
        // After a restart, the device is taken over as it is.
        drop(state);
        let index = run("ip -o link show tunnel0");
        let state = start().await;
        state.set("mesh", rows).await.unwrap();
        assert_eq!(run("ip -o link show tunnel0"), index);
        state.set("mesh", Vec::new()).await.unwrap();
        assert!(!try_run("ip link show tunnel0").0);
    });
}

//! The planner's choices that depend on what is taken. `pontoon/tests/networks/shared_networks.rs`
//! has the table of requests for all control planes.

use ipam::{DefaultPool, Error, Plan, Policy, Request, SubnetRequest, Taken, plan_network, vxlan};
use ipnet::IpNet;

fn nets(texts: &[&str]) -> Vec<IpNet> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn plan(subnets: &[&str], taken: &Taken, avoid: &[&str], first_vni: u32) -> Result<Plan, Error> {
    let subnets = subnets.iter().map(|subnet| SubnetRequest {
        subnet,
        ..SubnetRequest::default()
    });
    let request = Request {
        ipam_driver: "",
        ipv4: true,
        ipv6: false,
        subnets: subnets.collect(),
        options: None,
    };
    let policy = Policy {
        pools: &[DefaultPool::swarm()],
        avoid: &nets(avoid),
        host_networks: &[],
        first_vni,
    };
    plan_network(&request, taken, &policy)
}

#[test]
fn existing_subnets_that_overlap_are_all_respected() {
    let taken = Taken {
        subnets: nets(&["10.0.0.0/24", "10.0.0.0/16"]),
        ..Taken::default()
    };
    assert_eq!(plan(&["10.0.5.0/24"], &taken, &[], 0), Err(Error::Overlap));
    let free = plan(&[], &taken, &[], 0).unwrap().subnets[0].subnet;
    assert_eq!(free.to_string(), "10.1.0.0/24");
}

#[test]
fn error_tells_excluded_pools_from_full_ones() {
    let all = ["10.0.0.0/8"];
    let mut taken = Taken::default();
    assert_eq!(plan(&[], &taken, &all, 0), Err(Error::PoolsAvoided));
    taken.subnets = nets(&all);
    assert_eq!(plan(&[], &taken, &all, 0), Err(Error::NoPool));
}

#[test]
fn search_for_vnis_stays_in_the_range_and_starts_over() {
    let last = *vxlan::VNIS.end();
    let taken = Taken {
        vnis: [5, 4096].into(),
        ..Taken::default()
    };
    for (first_vni, expected) in [
        (6, [4097, 4098]),
        (9000, [9000, 9001]),
        (last, [last, 4097]),
        (u32::MAX, [4097, 4098]),
    ] {
        let plan = plan(&["10.1.0.0/24", "10.2.0.0/24"], &taken, &[], first_vni).unwrap();
        let vnis: Vec<_> = plan.subnets.iter().filter_map(|s| s.vni).collect();
        assert_eq!((vnis, plan.next_vni), (expected.into(), expected[1] + 1));
    }
}

#[test]
fn widest_networks_of_hosts_are_given_up_first() {
    let request = Request {
        ipam_driver: "",
        ipv4: true,
        ipv6: false,
        subnets: Vec::new(),
        options: None,
    };
    for (hosts, expected) in [
        (["10.0.0.0/16", "10.1.0.7/32"], "10.1.1.0/24"),
        (["10.0.0.0/8", "10.0.1.7/32"], "10.0.2.0/24"),
        (["10.0.0.0/9", "10.128.0.0/9"], "10.0.1.0/24"),
    ] {
        let policy = Policy {
            pools: &[DefaultPool::swarm()],
            avoid: &nets(&["10.0.0.0/24"]),
            host_networks: &nets(&hosts),
            first_vni: 0,
        };
        let plan = plan_network(&request, &Taken::default(), &policy).unwrap();
        assert_eq!(plan.subnets[0].subnet.to_string(), expected);
    }
}

#[test]
fn unspecified_subnets_get_free_ones_of_their_size() {
    let taken = Taken::default();
    let wanted = ["0.0.0.0/26", "10.0.0.0/25", "0.0.0.0/0"];
    let planned = plan(&wanted, &taken, &[], 0).unwrap().subnets;
    let subnets: Vec<_> = planned.iter().map(|s| s.subnet).collect();
    assert_eq!(
        subnets,
        nets(&["10.0.0.128/26", "10.0.0.0/25", "10.0.1.0/24"])
    );
    assert_eq!(planned[0].gateway.to_string(), "10.0.0.129");
    assert_eq!(
        plan(&["0.0.0.0/7"], &taken, &[], 0),
        Err(Error::NoPoolOfSize(7))
    );
}

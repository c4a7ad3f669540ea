//! Replays the committed corpus of each fuzz target.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::{fs, path::Path};

/// Calls `run` with every file in `fuzz/corpus/<target>`.
fn replay(target: &str, run: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../fuzz/corpus")
        .join(target);
    let mut files: Vec<_> = fs::read_dir(&corpus)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", corpus.display());
    for file in files {
        println!("{}", file.display());
        run(&fs::read(file).unwrap());
    }
}

macro_rules! targets {
    ($($name:ident => $module:ident::$function:ident,)*) => {$(
        #[test]
        fn $name() {
            replay(stringify!($name), fuzz_targets::$module::$function);
        }
    )*};
}

targets! {
    cnm_ports => cnm::ports,
    cnm_rules => cnm::rules,
    cnm_sysctl => cnm::sysctl,
    dns_cache => dns::cache,
    dns_query => dns::query,
    dns_reply => dns::reply,
    engine_entries => engine::entries,
    engine_filters => engine::filters,
    engine_layer => engine::layer,
    engine_load => engine::load,
    engine_log => engine::log,
    engine_reference => engine::reference,
    explain_answer => explain::answer,
    gossip_agent => gossip::agent,
    gossip_datagram => gossip::datagram,
    gossip_inflate => gossip::inflate,
    gossip_networkdb => gossip::networkdb,
    gossip_sealed => gossip::sealed,
    gossip_stream => gossip::stream,
    mesh_messages => mesh::messages,
    migrate_bolt => migrate::bolt,
    paths_icmp => paths::icmp,
    peer_gossip_entry => peer_gossip::entry,
    plugin_answer => plugin::answer,
    plugin_request => plugin::request,
    plugin_specification => plugin::specification,
    registry_answer => registry::answer,
    subnet_leases => subnet::leases,
    support_host_port => support::host_port,
    support_template => support::template,
    swarm_certificate => swarm::certificate,
    swarm_csr => swarm::csr,
    swarm_docker_log => swarm::docker_log,
    swarm_store => swarm::store,
    swarm_template => swarm::template,
    swarm_token => swarm::token,
    swarm_wire_messages => swarm_wire::messages,
    trust_chain => trust::chain,
    tunnel_mesh => tunnel::mesh,
    tunnel_overlay => tunnel::overlay,
    tunnel_plain => tunnel::plain,
    tunnel_swarm => tunnel::swarm,
}

/// A target that never gets past the checksum would find nothing.
#[test]
fn the_bolt_target_reaches_the_buckets() {
    let file = include_bytes!("../../../../fuzz/corpus/migrate_bolt/nested-buckets");
    assert_eq!(migrate::fuzzing::bolt(file), None);
    let content = ["paged", "key", "value", "inline", "key", "value"].concat();
    let size = migrate::fuzzing::bolt(&fuzz_targets::migrate::with_checksums(file));
    assert_eq!(size, Some(content.len()));
}

/// A target whose chains have all expired would find nothing.
#[test]
fn the_chain_target_reaches_name_constraints() {
    let inside = include_bytes!("../../../../fuzz/corpus/trust_chain/inside");
    let excluded = include_bytes!("../../../../fuzz/corpus/trust_chain/excluded");
    assert!(fuzz_targets::trust::leads_to_its_last(inside));
    assert!(!fuzz_targets::trust::leads_to_its_last(excluded));
}

//! Replays the committed corpus of each fuzz target.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use flate2::read::GzDecoder;

/// Returns the inputs in `fuzz/corpus/<target>.tar.gz`, by name.
fn corpus(target: &str) -> BTreeMap<String, Vec<u8>> {
    let path = format!("../../../fuzz/corpus/{target}.tar.gz");
    let file = File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let mut archive = tar::Archive::new(GzDecoder::new(file));
    let mut inputs = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut input = Vec::new();
        entry.read_to_end(&mut input).unwrap();
        inputs.insert(entry.path().unwrap().display().to_string(), input);
    }
    inputs
}

fn replay(target: &str, run: fn(&[u8])) {
    let inputs = corpus(target);
    assert!(!inputs.is_empty(), "the corpus of {target} is empty");
    for (name, input) in inputs {
        println!("{name}");
        run(&input);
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
    let file = &corpus("migrate_bolt")["nested-buckets"];
    assert_eq!(migrate::fuzzing::bolt(file), None);
    let content = ["paged", "key", "value", "inline", "key", "value"].concat();
    let size = migrate::fuzzing::bolt(&fuzz_targets::migrate::with_checksums(file));
    assert_eq!(size, Some(content.len()));
}

/// A target whose chains have all expired would find nothing.
#[test]
fn the_chain_target_reaches_name_constraints() {
    let inside = &corpus("trust_chain")["inside"];
    let excluded = &corpus("trust_chain")["excluded"];
    assert!(fuzz_targets::trust::leads_to_its_last(inside));
    assert!(!fuzz_targets::trust::leads_to_its_last(excluded));
}

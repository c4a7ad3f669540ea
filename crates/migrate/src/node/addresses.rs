//! Completes the addresses in Docker's state file. Docker leaves some of them open and determines them at each start; Pontoon
//! expects all of them in the file.

use std::net::{IpAddr, SocketAddr};

use engine_types::{Error, Result};

use swarm_node::source_address;
use swarm_node::state_file::StateFile;

pub fn complete(state: StateFile, managers: &[String]) -> Result<StateFile> {
    complete_with(state, managers, |manager| source_address(manager).ok())
}

/// Takes the first that is known, in Docker's order: the advertised address, the chosen local address, the listen address, or the
/// source address of packets to a manager.
fn complete_with(
    mut state: StateFile,
    managers: &[String],
    source_address: impl Fn(&str) -> Option<IpAddr>,
) -> Result<StateFile> {
    let bad = |field: &str, text: &str| {
        Error::system(format!(
            "docker-state.json: {field} \"{text}\" is not an address"
        ))
    };
    let listen: SocketAddr = match state.listen_addr.parse() {
        Ok(listen) => listen,
        Err(_) => return Err(bad("ListenAddr", &state.listen_addr)),
    };
    let advertise: Option<SocketAddr> = match state.advertise_addr.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| bad("AdvertiseAddr", text))?),
    };
    let local = || state.local_addr.parse().ok();
    let listening = || Some(listen.ip()).filter(|ip| !ip.is_unspecified());
    let source = || {
        let remotes = managers.iter().chain([&state.remote_addr]);
        remotes
            .filter(|addr| !addr.is_empty())
            .find_map(|addr| source_address(addr))
    };
    let ip = advertise
        .map(|a| a.ip())
        .or_else(local)
        .or_else(listening)
        .or_else(source)
        .ok_or_else(|| {
            Error::system(
                "this host's address in the swarm is not known: there is no route to a manager",
            )
        })?;
    let advertise = advertise.unwrap_or(SocketAddr::new(ip, listen.port()));
    let data_path = match state.data_path_addr.as_str() {
        "" => ip,
        text => text.parse().map_err(|_| bad("DataPathAddr", text))?,
    };
    if state.local_addr.is_empty() {
        // Behind NAT, the data path's address is a router's.
        let is_own = source_address(&SocketAddr::new(data_path, listen.port()).to_string())
            == Some(data_path);
        let local = if is_own {
            data_path
        } else {
            listening().or_else(source).unwrap_or(ip)
        };
        state.local_addr = local.to_string();
    }
    state.advertise_addr = advertise.to_string();
    state.data_path_addr = data_path.to_string();
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(state: StateFile, want: [&str; 3]) {
        let source = |remote: &str| match remote {
            "10.0.0.1:2377" => Some(IpAddr::from([10, 0, 0, 9])),
            "10.2.0.9:2378" => Some(IpAddr::from([10, 2, 0, 9])),
            _ => None,
        };
        let managers = ["10.0.0.7:2377".into(), "10.0.0.1:2377".into()];
        let got = complete_with(state, &managers, source).unwrap();
        assert_eq!(
            [got.local_addr, got.advertise_addr, got.data_path_addr],
            want
        );
    }

    #[test]
    fn open_addresses_are_determined_as_docker_does() {
        let any = StateFile {
            listen_addr: "0.0.0.0:2378".into(),
            ..Default::default()
        };
        check(any.clone(), ["10.0.0.9", "10.0.0.9:2378", "10.0.0.9"]);
        let bound = StateFile {
            listen_addr: "10.0.0.2:2377".into(),
            ..Default::default()
        };
        check(bound, ["10.0.0.2", "10.0.0.2:2377", "10.0.0.2"]);
        let all = StateFile {
            local_addr: "10.0.0.3".into(),
            advertise_addr: "10.0.0.4:77".into(),
            data_path_addr: "10.1.0.4".into(),
            ..any.clone()
        };
        check(all, ["10.0.0.3", "10.0.0.4:77", "10.1.0.4"]);
        let behind_nat = StateFile {
            advertise_addr: "192.0.2.1:2377".into(),
            ..any.clone()
        };
        check(behind_nat, ["10.0.0.9", "192.0.2.1:2377", "192.0.2.1"]);
        let second_nic = StateFile {
            advertise_addr: "10.2.0.9:2377".into(),
            ..any.clone()
        };
        check(second_nic, ["10.2.0.9", "10.2.0.9:2377", "10.2.0.9"]);
        let no_route = complete_with(any, &[], |_| None).unwrap_err();
        assert!(no_route.message.contains("is not known"), "{no_route}");
        let bad = StateFile {
            listen_addr: "eth0".into(),
            ..Default::default()
        };
        assert_eq!(
            complete_with(bad, &[], |_| None).unwrap_err().message,
            "docker-state.json: ListenAddr \"eth0\" is not an address"
        );
    }
}

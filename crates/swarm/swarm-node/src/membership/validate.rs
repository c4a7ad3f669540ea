//! Checks of the requests behind `docker swarm init` and `docker swarm join`, made before anything is created.

use engine_types::{Error, Result};

use crate::addresses::{DEFAULT_PORT, split_port};

/// Checks the managers' addresses, and adds the default port where there is none.
pub fn remote_addrs(addrs: Vec<String>) -> Result<Vec<String>> {
    if addrs.is_empty() {
        return Err(Error::invalid("at least 1 RemoteAddr is required to join"));
    }
    let with_port = |a: &String| match split_port(a, DEFAULT_PORT)? {
        ("", _) => Err(Error::invalid(format!("invalid remote address \"{a}\""))),
        (host, port) => Ok(host_port::join(host, port)),
    };
    addrs.iter().map(with_port).collect()
}

pub fn data_path_port(port: u32) -> Result<()> {
    if port != 0 && !(1024..=49151).contains(&port) {
        return Err(Error::invalid(format!(
            "Datapath port number is not in valid range (1024-49151) : {port}"
        )));
    }
    Ok(())
}

pub fn address_pools(pools: &[String], size: u32) -> Result<()> {
    if size > 29 {
        return Err(Error::system(format!(
            "subnet size is out of range: {size}"
        )));
    }
    for pool in pools {
        let subnet: ipnet::IpNet = pool.parse().map_err(|_| {
            Error::system(format!(
                "invalid base pool {pool}: want a network such as 10.20.0.0/16"
            ))
        })?;
        if size != 0 && u32::from(subnet.prefix_len()) > size {
            return Err(Error::system(format!(
                "invalid CIDR: \"{pool}\". Subnet size is too small for pool: {size}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_addresses_get_the_default_port() {
        assert_eq!(
            remote_addrs(vec!["10.0.0.1".into(), "h1:99".into()]).unwrap(),
            ["10.0.0.1:2377", "h1:99"]
        );
        assert_eq!(
            remote_addrs(vec!["fd00::1".into()]).unwrap(),
            ["[fd00::1]:2377"]
        );
        assert_eq!(
            remote_addrs(Vec::new()).unwrap_err().message,
            "at least 1 RemoteAddr is required to join"
        );
    }

    #[test]
    fn port_and_pools_have_bounds() {
        assert!(data_path_port(0).is_ok() && data_path_port(4789).is_ok());
        assert_eq!(
            data_path_port(80).unwrap_err().message,
            "Datapath port number is not in valid range (1024-49151) : 80"
        );
        assert!(address_pools(&["10.20.0.0/16".into()], 24).is_ok());
        assert!(address_pools(&["10.20.0.0/16".into()], 30).is_err());
        assert!(address_pools(&["10.20.0.0/25".into()], 24).is_err());
        assert!(address_pools(&["pool".into()], 24).is_err());
    }
}

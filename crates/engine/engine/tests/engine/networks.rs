//! Containers on networks.

use engine_types::container::HostConfig;
use engine_types::network::{ConnectOptions, DisconnectOptions};

use crate::world::in_world;

#[lab::test(quick)]
fn networks_are_connected_at_the_start_and_disconnected_later() {
    in_world(async |world| {
        let host = HostConfig {
            network_mode: "bridge".to_owned(),
            ..HostConfig::default()
        };
        let id = world.run(&["sleep", "100"], host).await;
        let settings = world
            .engine
            .inspect(&id, false)
            .await
            .unwrap()
            .network_settings
            .unwrap();
        let networks = settings.networks.unwrap();
        let bridge = &networks["bridge"];
        assert!(!bridge.ip_address.is_empty());
        assert_eq!(
            settings.default_network_settings.ip_address,
            bridge.ip_address
        );
        let (output, _) = world.exec(&id, &["ip", "addr", "show", "eth0"]).await;
        assert!(
            output.contains(&format!("inet {}/", bridge.ip_address)),
            "{output}"
        );
        let (output, _) = world.exec(&id, &["cat", "/etc/hosts"]).await;
        assert!(output.contains(&bridge.ip_address.to_string()), "{output}");
        let connect = ConnectOptions {
            container: id.clone(),
            endpoint_config: None,
        };
        let error = world
            .engine
            .network_connect("bridge", connect)
            .await
            .unwrap_err();
        assert!(
            error.message.contains("already exists in network bridge"),
            "{error}"
        );
        let disconnect = DisconnectOptions {
            container: id.clone(),
            force: false,
        };
        world
            .engine
            .network_disconnect("bridge", disconnect)
            .await
            .unwrap();
        let (output, code) = world.exec(&id, &["ip", "addr", "show", "eth0"]).await;
        assert_ne!(code, 0, "{output}");
        let other = HostConfig {
            network_mode: format!("container:{id}"),
            ..HostConfig::default()
        };
        let other = world.run(&["sleep", "100"], other).await;
        let inode = async |id: &str| {
            world
                .exec(id, &["stat", "-L", "-c", "%i", "/proc/self/ns/net"])
                .await
                .0
        };
        assert_eq!(inode(&id).await, inode(&other).await);
        let host = world
            .run(
                &["sleep", "100"],
                HostConfig {
                    network_mode: "host".to_owned(),
                    ..HostConfig::default()
                },
            )
            .await;
        assert_ne!(inode(&id).await, inode(&host).await);
    });
}

//! Addresses and ports as people and libraries type them. Each is refused by name, or works and leaves all answers readable.

/// A command, and its refusal or else nothing. `NAME` stands for a new name.
pub const TYPOS: [(&str, &str); 25] = [
    (
        r#"create NAME '"HostConfig":{"Dns":["pihole"]}'"#,
        "bad nameserver address pihole",
    ),
    (
        r#"create NAME '"HostConfig":{"Dns":["10.61.0.1:53"]}'"#,
        "bad nameserver address 10.61.0.1:53",
    ),
    (
        r#"create NAME '"HostConfig":{"Dns":["FD61:0::1","fe80::1%eth0"]}'"#,
        "",
    ),
    (
        r#"create NAME '"MacAddress":"02:42:ac:11:00"'"#,
        "invalid MAC address: 02:42:ac:11:00",
    ),
    (
        r#"create NAME '"MacAddress":"auto","HostConfig":{"NetworkMode":"none"}'"#,
        "",
    ),
    (r#"create NAME '"MacAddress":"02-42:AC-11-00-99"'"#, ""),
    (
        r#"create NAME '"NetworkingConfig":{"EndpointsConfig":{"bridge":{"MacAddress":"auto"}}}'"#,
        "invalid MAC address: auto",
    ),
    (
        r#"create NAME '"NetworkingConfig":{"EndpointsConfig":{"bridge":{"IPAddress":"dhcp","Gateway":"10.61.0.1/24"}}}'"#,
        "",
    ),
    (
        r#"create NAME '"HostConfig":{"PortBindings":{"80/tcp":[{"HostIp":"localhost"}]}}'"#,
        "invalid IP address in port binding: localhost",
    ),
    (
        r#"create NAME '"HostConfig":{"PortBindings":{"+80":[{"HostIp":"[::1]"}]}}'"#,
        "",
    ),
    (
        r#"create NAME '"HostConfig":{"PortBindings":{"8080:80":[]}}'"#,
        "invalid port specification",
    ),
    (
        r#"create NAME '"ExposedPorts":{"80":{},"8000-8002/TCP":{},"8080:80":{},"70000/tcp":{}}' && docker start NAME"#,
        "",
    ),
    (
        r#"create NAME '"ExposedPorts":{"http":{}},"HostConfig":{"PublishAllPorts":true}'"#,
        "invalid port specification",
    ),
    (
        "docker create --name NAME $SERVER && docker commit -c 'EXPOSE 8000-8002' NAME NAME && docker create -P NAME",
        "",
    ),
    (
        "docker create --name NAME $SERVER && docker commit -c 'EXPOSE 8080:80' NAME NAME && docker image inspect NAME | grep -q '\"80/tcp'",
        "",
    ),
    (
        "docker create --name NAME $SERVER && docker commit -c 'EXPOSE http' NAME",
        "invalid containerPort: http",
    ),
    (
        "docker network create --subnet 10.62.1.0/24 NAME && docker create --network NAME --ip 10.62.1.5/24 $SERVER",
        "",
    ),
    (
        "docker network create NAME && docker create --network NAME --ip 10.62.1 $SERVER",
        "invalid IPv4 address: 10.62.1",
    ),
    (
        r#"network NAME bridge '{"Subnet":"10.062.2.0/24","IPRange":"10.62.02.0/25"}'"#,
        "",
    ),
    (
        r#"network NAME overlay '{"Subnet":"10.062.3.0/24","IPRange":"10.62.03.0/25"}'"#,
        "",
    ),
    (
        r#"network NAME bridge '{"Subnet":"10.62.4.0/24","Gateway":"10.62.4.1/24"}'"#,
        "invalid gateway 10.62.4.1/24",
    ),
    // Without IPv6, its subnet does not count.
    (
        r#"network NAME bridge '{"Subnet":"FD62::/64","Gateway":"auto","AuxiliaryAddresses":{"a":"b"}}'"#,
        "",
    ),
    (
        r#"service NAME '["pihole"]'"#,
        "bad nameserver address pihole",
    ),
    (
        r#"service NAME '["10.61.0.1,10.61.0.2"]'"#,
        "bad nameserver address 10.61.0.1,10.61.0.2",
    ),
    (r#"service NAME '["FD61:0::1"]'"#, ""),
];

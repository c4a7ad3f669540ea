use super::proxies::mask_credentials;
use super::*;

fn read(args: &[&str], file: Option<&str>) -> Result<Settings> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("daemon.json");
    std::fs::write(&path, file.unwrap_or("{}"))?;
    let mut all = vec!["daemon", "--config-file", path.to_str().unwrap()];
    all.extend(args);
    Settings::read(&flags::command().try_get_matches_from(all)?)
}

fn error(args: &[&str], file: Option<&str>) -> String {
    format!("{:#}", read(args, file).unwrap_err())
}

#[test]
fn warns_if_one_default_file_hides_the_other() {
    let dir = tempfile::tempdir().unwrap();
    let [own, dockers] = ["own", "dockers"].map(|name| format!("{}/{name}", dir.path().display()));
    let read = |args: &[&str]| {
        let matches = flags::command().get_matches_from([&["daemon"], args].concat());
        let settings = Settings::read_with_defaults(&matches, [&own, &dockers]).unwrap();
        (settings.mtu, settings.warnings)
    };
    assert_eq!(read(&["--mtu=1200"]), (1200, vec![]));
    std::fs::write(&dockers, r#"{"mtu":1300}"#).unwrap();
    assert_eq!(read(&[]), (1300, vec![]));

    std::fs::write(&own, "{ }\n").unwrap();
    assert_eq!(
        read(&[]),
        (1300, vec![]),
        "the empty file of earlier packages"
    );

    std::fs::write(&own, r#"{"mtu":1400}"#).unwrap();
    let (mtu, warnings) = read(&[]);
    assert_eq!((mtu, warnings.len()), (1400, 1));
    assert!(warnings[0].starts_with(&format!("{dockers} is ignored because {own} exists")));
    assert_eq!(read(&["--config-file", &dockers]), (1300, vec![]));

    std::fs::remove_file(&dockers).unwrap();
    assert_eq!(read(&[]), (1400, vec![]));
    // Two names of one file hide nothing.
    std::os::unix::fs::symlink(&own, &dockers).unwrap();
    assert_eq!(read(&[]), (1400, vec![]));
}

#[test]
fn dockers_data_root_is_left_to_docker() {
    let dir = tempfile::tempdir().unwrap();
    let file = format!("{}/daemon.json", dir.path().display());
    std::fs::write(
        &file,
        serde_json::json!({"data-root": dir.path()}).to_string(),
    )
    .unwrap();
    let root = || {
        let matches = flags::command().get_matches_from(["daemon"]);
        let settings = Settings::read_with_defaults(&matches, ["", &file]).unwrap();
        (settings.data_root, settings.warnings.len())
    };
    std::fs::create_dir(dir.path().join("overlay2")).unwrap();
    assert_eq!(root(), (super::DATA_ROOT.into(), 1));
    // An earlier release has used it.
    std::fs::write(engine::offline::database(dir.path()), "").unwrap();
    assert_eq!(root(), (dir.path().into(), 0));
}

#[test]
fn what_would_not_start_is_not_valid() {
    for (flags, part) in [
        ("--dns=foo", "bad nameserver address foo"),
        (
            "--bip=10.0.0.1/24 --fixed-cidr=10.9.0.0/24",
            "it is not in 10.0.0.0/24",
        ),
        ("--default-gateway=1.2.3.4", "needs to know the subnet"),
        ("--ipv6 --mtu=1000", "IPv6 needs 1280"),
        ("--bridge=no-such-link", "must be created manually"),
        ("--exclude-subnet=0.0.0.0/0", "no IPv4 address pool"),
        (
            "--default-address-pool=base=fd00::/48,size=64",
            "no IPv4 address pool",
        ),
        ("--metrics-addr=foo", "want host:port"),
    ] {
        let settings = read(&flags.split(' ').collect::<Vec<_>>(), None);
        let error = settings.and_then(|s| s.check_networks()).unwrap_err();
        assert!(error.to_string().contains(part), "{flags}: {error}");
    }
    let settings = read(&["--metrics-addr=:9323"], None).unwrap();
    settings.check_networks().unwrap();
    assert_eq!(settings.metrics_address.unwrap(), "0.0.0.0:9323");
}

#[test]
fn merges_file_and_flags() {
    let file = r#"{"hosts":["unix:///a"],"debug":true,"default-address-pools":[{"base":"10.9.0.0/16","size":24}],"mtu":1400}"#;
    let s = read(&["--label", "a=b", "--iptables=false"], Some(file)).unwrap();
    assert_eq!(
        (s.hosts, s.debug, s.mtu, s.firewall.ipv4),
        (vec!["unix:///a".to_owned()], true, 1400, false)
    );
    assert_eq!(
        s.address_pools,
        [ipam::DefaultPool {
            base: "10.9.0.0/16".parse().unwrap(),
            size: 24
        }]
    );
    assert_eq!(s.labels, ["a=b"]);
    let file = r#"{"default-ulimits":{"nofile":{"Name":"nofile","Hard":9,"Soft":5}}}"#;
    let limit = &read(&[], Some(file)).unwrap().container_defaults.ulimits[0];
    assert_eq!((limit.soft, limit.hard), (5, 9));
    let file = r#"{"exclude-subnets":["10.0.0.0/9","fd00::/8"]}"#;
    let excluded = read(&[], Some(file)).unwrap().excluded_subnets;
    assert_eq!(excluded.len(), 2);
    assert!(
        error(&["--exclude-subnet", "10.0.0.1"], None)
            .starts_with("invalid --exclude-subnet \"10.0.0.1\"")
    );
}

#[test]
fn takes_values_as_dockerd_does() {
    let empty = r#"{"log-level":"","ip":"","default-runtime":"","data-root":""}"#;
    let s = read(&["--dns", "192.0.2.1,192.0.2.2"], Some(empty)).unwrap();
    assert_eq!([s.log_level, s.default_runtime], ["info", "runc"]);
    assert_eq!(s.data_root, Path::new("/var/lib/pontoon"));
    assert!(s.publish_address.is_unspecified());
    assert_eq!(s.dns, ["192.0.2.1", "192.0.2.2"]);
    let other = r#"{"log-level":"WARN","default-runtime":"io.containerd.runc.v2"}"#;
    let s = read(&[], Some(other)).unwrap();
    assert_eq!(
        [&s.log_level, &s.runtimes[&s.default_runtime]],
        ["warn", "runc"]
    );
}

#[test]
fn reports_errors_in_dockers_words() {
    assert!(error(&["--debug"], Some(r#"{"debug":true}"#)).ends_with(
        "the following directives are specified both as a flag and in the configuration file: debug: (from flag: true, from file: true)"
    ));
    let proxy = r#"{"proxies": {"http-proxy": "http://me:secret@proxy"}}"#;
    let error_text = error(&["--http-proxy=http://me:secret@proxy"], Some(proxy));
    assert!(
        error_text.ends_with("from file: http://xxxxx:xxxxx@proxy)"),
        "{error_text}"
    );
    assert!(
        error(&[], Some(r#"{"nope":1}"#))
            .ends_with("the following directives don't match any configuration option: nope")
    );
    assert_eq!(
        error(&["--log-level", "loud"], None),
        "invalid logging level: loud"
    );
    assert_eq!(
        error(&["--default-runtime", "kata"], None),
        "specified default runtime 'kata' does not exist"
    );
    assert!(
        error(&["--tlsverify", "--tlscert=/no/cert"], None)
            .starts_with("invalid TLS configuration: cannot read --tlscert /no/cert: ")
    );
    assert!(error(&[], Some("{")).starts_with("unable to configure the Docker daemon with file "));
}

#[test]
fn ignored_flags_warn_and_unsupported_flags_fail() {
    let s = read(
        &[
            "--containerd",
            "/x",
            "--storage-driver=overlay2",
            "--tls=false",
            "--userland-proxy=false",
            "--userns-remap=",
        ],
        None,
    )
    .unwrap();
    assert_eq!(s.warnings.len(), 2, "{:?}", s.warnings);
    assert!(!s.userland_proxy);
    for flag in ["--selinux-enabled", "--userns-remap=default"] {
        let name = flag.split('=').next().unwrap();
        assert!(error(&[flag], None).starts_with(&format!("{name} is not supported")));
    }
}

/// Files that dockerd accepts, with the number of warnings expected for each.
#[test]
fn reads_files_written_for_dockerd() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("daemon.json");
    let read = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        let args = ["daemon", "--config-file", path.to_str().unwrap()];
        Settings::read(&flags::command().get_matches_from(args)).unwrap()
    };
    let text = r#"{"mtu": 1400}"#;
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        let all = std::iter::once('\u{feff}').chain(text.chars());
        all.flat_map(|c| unit(c as u16)).collect::<Vec<u8>>()
    };
    for bytes in [
        text.as_bytes().to_vec(),
        format!("\u{feff}{text}").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        assert_eq!(read(&bytes).mtu, 1400, "{bytes:?}");
    }
    for (file, warnings) in [
        ("", 0),
        ("\n \n", 0),
        ("\u{feff}", 0),
        (r#"{"userland-proxy": true}"#, 0),
        (
            r#"{"builder": {"gc": {"enabled": true}}, "features": {"buildkit": true}}"#,
            2,
        ),
        (
            r#"{"log-driver": "json-file", "log-opts": {"max-size": "10m"}}"#,
            0,
        ),
        (r#"{"log-driver": "journald", "log-opts": {"tag": "x"}}"#, 0),
        (
            r#"{"runtimes": {"nvidia": {"path": "nvidia-container-runtime", "runtimeArgs": []}}, "default-runtime": "nvidia"}"#,
            0,
        ),
        (
            r#"{"runtimes": {"wasm": {"runtimeType": "io.containerd.wasmedge.v1"}}}"#,
            1,
        ),
        (
            r#"{"default-ulimits": {"nofile": {"name": "nofile", "hard": 9, "soft": 5}}}"#,
            0,
        ),
        (
            r#"{"tls": false, "selinux-enabled": false, "userns-remap": "", "insecure-registries": [], "dns": null}"#,
            0,
        ),
        (
            r#"{"metrics-addr": "127.0.0.1:9323", "experimental": true}"#,
            1,
        ),
    ] {
        let settings = read(file.as_bytes());
        assert_eq!(
            settings.warnings.len(),
            warnings,
            "{file}: {:?}",
            settings.warnings
        );
    }
    let file = r#"{"proxies": {"http-proxy": "http://me:secret@proxy:3128/x", "no-proxy": "localhost"},
                   "init": true, "default-ipc-mode": "shareable", "default-shm-size": "128M", "no-new-privileges": true,
                   "seccomp-profile": "unconfined", "log-opts": {"max-size": "1m"}}"#;
    let settings = read(file.as_bytes());
    let proxies = settings.registries.proxies;
    assert_eq!(
        mask_credentials(&proxies.http),
        "http://xxxxx:xxxxx@proxy:3128/x"
    );
    assert_eq!(proxies.no_proxy, "localhost");
    let defaults = settings.container_defaults;
    assert!(defaults.init && defaults.no_new_privileges);
    assert_eq!(
        (defaults.ipc_mode.as_str(), defaults.shm_size),
        ("shareable", 128 << 20)
    );
    assert_eq!(defaults.seccomp, "unconfined");
    assert_eq!(defaults.log.config.unwrap()["max-size"], "1m");
}

#[test]
fn parses_network_options() {
    let file = r#"{"default-network-opts":{"bridge":{"com.docker.network.driver.mtu":"1400"}},"fixed-cidr":"10.1.4.0/24"}"#;
    let flags = [
        "--bip=10.1.0.1/16",
        "--ipv6",
        "--bip6=fd00::1/64",
        "--default-gateway=10.1.0.254",
        "--icc=false",
        "--ip-masq=false",
        "--ip6tables=false",
        "--host-gateway-ip=192.0.2.1",
        "--bridge-accept-fwmark=0x10/0xff",
        "--firewall-policy=host",
        "--default-network-opt=macvlan=parent=eth1",
    ];
    let s = read(&flags[..10], Some(file)).unwrap();
    let bridge = s.bridge;
    assert!(bridge.ipv6 && !bridge.icc && !bridge.masquerade && !bridge.disabled);
    assert_eq!(bridge.bip.as_deref(), Some("10.1.0.1/16"));
    assert_eq!(bridge.fixed_cidr.as_deref(), Some("10.1.4.0/24"));
    assert_eq!(bridge.gateway, Some([10, 1, 0, 254].into()));
    assert!(s.firewall.ipv4 && !s.firewall.ipv6 && s.firewall.host_policy);
    assert_eq!(s.firewall.accept_mark, Some((0x10, 0xff)));
    assert_eq!(s.host_gateway, [IpAddr::from([192, 0, 2, 1])]);
    let mtu = &s.network_options["bridge"]["com.docker.network.driver.mtu"];
    assert_eq!(mtu, "1400");
    let s = read(&flags[10..], None).unwrap();
    assert_eq!(s.network_options["macvlan"]["parent"], "eth1");
    assert!(read(&["-b", "none"], None).unwrap().bridge.disabled);
    for (args, text) in [
        (
            &["-b", "br0", "--bip", "10.0.0.1/8"][..],
            "you specified -b & --bip, mutually exclusive options",
        ),
        (
            &["--iptables=false", "--icc=false"],
            "you specified --iptables=false with --icc=false",
        ),
        (
            &["--firewall-policy=never"],
            "invalid --firewall-policy \"never\": want always or host",
        ),
        (
            &["--bridge-accept-fwmark=x"],
            "invalid --bridge-accept-fwmark \"x\": want mark or mark/mask",
        ),
        (
            &["--default-network-opt=mtu=1"],
            "invalid --default-network-opt \"mtu=1\": want driver=key=value",
        ),
        (&["--default-gateway=x"], "invalid --default-gateway \"x\""),
    ] {
        assert!(
            error(args, None).starts_with(text),
            "{args:?}: {}",
            error(args, None)
        );
    }
}

#[test]
fn insecure_registries_may_have_a_scheme() {
    let file = r#"{"insecure-registries": ["http://old:5000", "HTTPS://new/", "10.0.0.0/8"]}"#;
    let settings = read(&[], Some(file)).unwrap();
    let insecure = &settings.registries.insecure;
    assert_eq!(insecure, &["old:5000", "new", "10.0.0.0/8"]);
    assert_eq!(settings.warnings.len(), 2);
}

#[test]
fn values_that_dockerd_takes_are_valid() {
    let valid =
        |flags: &[&str], entries: &str| read(flags, Some(&format!("{{{entries}}}"))).unwrap();
    let defaults = format!("{:?}", valid(&[], ""));
    for entry in [
        r#""data-root": "", "exec-root": "", "pidfile": "", "cgroup-parent": """#,
        r#""bridge-accept-fwmark": "", "swarm-default-advertise-addr": """#,
        r#""host-gateway-ip": """#,
        r#""max-download-attempts": 0"#,
    ] {
        assert_eq!(format!("{:?}", valid(&[], entry)), defaults, "{entry}");
    }
    let flags = [
        "--default-address-pool=Base=10.9.0.0/16,Size=24",
        "--restart=true",
    ];
    let s = valid(
        &flags,
        r#""graph": "/old",
           "registry-mirrors": ["HTTP://mirror"], "default-ulimits": {"core": {"Hard": 9}},
           "ip-forward-no-drop": true"#,
    );
    assert_eq!(s.address_pools[0].size, 24);
    assert_eq!(s.data_root, Path::new("/old"));
    assert_eq!(s.container_defaults.ulimits[0].soft, 0);
    assert_eq!(s.registries.mirrors, ["http://mirror/"]);
    assert!(s.firewall.forward_no_drop);
}

#[test]
fn invalid_values_are_refused() {
    for (flag, text) in [
        ("--insecure-registry=ftp://a", "should not contain '://'"),
        ("--registry-mirror=mirror", "invalid mirror"),
        ("--log-opt=colour=red", "unknown log opt 'colour'"),
        ("--log-driver=awslogs", "awslogs is not supported"),
        ("--default-shm-size=big", "invalid --default-shm-size"),
        ("--default-cgroupns-mode=x", "invalid default cgroup"),
        ("--max-concurrent-uploads=-1", "max concurrent uploads: -1"),
    ] {
        let error = error(&[flag], None);
        assert!(error.contains(text), "{flag}: {error}");
    }
}

#[test]
fn a_removed_setting_names_its_replacement() {
    let error = error(&[], Some(r#"{"swarm-endpoint-reserves-limits": true}"#));
    assert!(error.contains("remove it, and reserve"), "{error}");
}

//! The API over the network, used by the stock CLI on another host: by mutual TLS with certificates made as Docker's
//! documentation tells, and by ssh.

use lab::Host;

use crate::common::{Shell as _, TestLab, is_docker, start_daemon};

/// Makes a CA, a server certificate for the host's address, and a client certificate for the user `alice`.
fn make_certificates(host: &Host) -> String {
    let dir = host.dir().join("certificates");
    std::fs::create_dir_all(&dir).unwrap();
    let address = host.addr;
    host.ok(&format!(
        "cd {dir} && exec 2>&1
         openssl req -new -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=ca -keyout ca-key.pem -out ca.pem
         sign() {{
             openssl req -new -newkey rsa:2048 -nodes -subj /CN=$2 -keyout $1key.pem -out $1.csr &&
             echo \"$3\" >$1.cnf &&
             openssl x509 -req -days 2 -in $1.csr -CA ca.pem -CAkey ca-key.pem -CAcreateserial -out $1cert.pem -extfile $1.cnf
         }}
         sign server- h1 'subjectAltName = IP:{address}' && sign '' alice 'extendedKeyUsage = clientAuth'",
        dir = dir.display()
    ));
    dir.display().to_string()
}

#[lab::test(full)]
fn stock_cli_uses_the_api_over_mutual_tls() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let dir = make_certificates(&h1);
    let files = format!(
        "--tlscacert={dir}/ca.pem --tlscert={dir}/server-cert.pem --tlskey={dir}/server-key.pem"
    );
    // Docker 20.10 does not choose the port for TLS itself.
    let address = if is_docker() {
        "tcp://0.0.0.0:2376"
    } else {
        "tcp://0.0.0.0"
    };
    let flags: Vec<&str> = files
        .split(' ')
        .chain(["--tlsverify", "-H", address])
        .collect();
    start_daemon(&h1, &flags);
    h1.import_busybox().unwrap();

    let remote = |options: &str| format!("docker {options} -H tcp://{}:2376", h1.addr);
    let docker = remote(&format!(
        "--tlsverify --tlscacert {dir}/ca.pem --tlscert {dir}/cert.pem --tlskey {dir}/key.pem"
    ));
    assert_eq!(
        h2.ok(&format!(
            "{docker} info -f '{{{{.Warnings}}}}' | grep -c accessible || true"
        )),
        "0"
    );
    // The end of the input has to reach the process, and output after it the client.
    let counted = h2.ok(&format!(
        "seq 100000 | {docker} run -i --name c1 busybox sh -c 'wc -l; echo end'"
    ));
    assert_eq!(counted, "100000\nend");
    let size = h2.ok(&format!(
        "{docker} run --rm busybox head -c 5000000 /dev/zero | wc -c"
    ));
    assert_eq!(size, "5000000");
    h2.ok(&format!("{docker} run -dit --name c2 busybox sh"));
    let terminal = h2.ok(&format!(
        "script -qec \"{docker} exec -it c2 tty\" /dev/null"
    ));
    // At the end of its input, `script` sends a character that the terminal may echo.
    assert!(terminal.contains("/dev/pts/1"), "{terminal}");
    let attached = h2.ok(&format!(
        "(sleep 0.5; echo 'echo $((6*7)); exit') | script -qec '{docker} attach c2' /dev/null"
    ));
    assert!(attached.contains("\n42"), "{attached}");

    if !is_docker() {
        let pontoon = crate::common::binary();
        h2.ok(&format!(
            "DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={dir} {} policy ls -H tcp://{}:2376",
            pontoon.display(),
            h1.addr
        ));
        let endpoint = format!(
            "host=tcp://{}:2376,ca={dir}/ca.pem,cert={dir}/cert.pem,key={dir}/key.pem",
            h1.addr
        );
        h2.ok(&format!(
            "unset DOCKER_HOST; export DOCKER_CONFIG={dir}/cli; docker context create far --docker {endpoint} &&
             DOCKER_TLS_VERIFY=1 DOCKER_CONTEXT=far {} policy ls",
            pontoon.display()
        ));
        // Without a CA in the context, the host's CAs decide, unless the context skips the check.
        let own = format!(
            "host=tcp://{}:2376,cert={dir}/cert.pem,key={dir}/key.pem",
            h1.addr
        );
        h2.ok(&format!(
            "export DOCKER_CONFIG={dir}/cli; docker context create system --docker {own} &&
             docker context create blind --docker {own},skip-tls-verify=true"
        ));
        for (settings, is_accepted) in [
            ("DOCKER_CONTEXT=blind".to_owned(), true),
            ("DOCKER_CONTEXT=system".to_owned(), false),
            (
                format!("DOCKER_CONTEXT=system SSL_CERT_FILE={dir}/ca.pem"),
                true,
            ),
        ] {
            let listed = h2.sh(&format!(
                "unset DOCKER_HOST; DOCKER_CONFIG={dir}/cli {settings} {} policy ls",
                pontoon.display()
            ));
            assert_eq!(listed.status == 0, is_accepted, "{settings}: {listed:?}");
        }
    }

    for (client, refusal) in [
        (
            remote(&format!("--tls --tlscacert {dir}/ca.pem")),
            "certificate",
        ),
        (remote(""), "HTTP"),
    ] {
        let refused = h2.sh(&format!(
            "DOCKER_CERT_PATH=/nowhere {client} version -f '{{{{.Server.Version}}}}'"
        ));
        assert!(
            refused.status != 0 && refused.stderr.contains(refusal),
            "{refused:?}"
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn api_takes_old_certificates_and_logs_few_refusals() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    h1.ok(&format!(
        "set -e; cd {dir}; openssl ecparam -name prime256v1 -genkey -out key.pem
         openssl req -x509 -key key.pem -subj /CN=ca -out ca.pem
         sign() {{
             openssl req -new -key key.pem -subj /CN=$1 |
                 openssl x509 -req -CA ca.pem -CAkey key.pem -days $2 -out $1.pem
         }}
         sign v1 2; sign old -1"
    ));
    let flags = format!(
        "-H tcp://127.0.0.1:2376 --tlsverify --tlscacert={dir}/ca.pem --tlscert={dir}/v1.pem \
         --tlskey={dir}/key.pem"
    );
    start_daemon(&h1, &flags.split(' ').collect::<Vec<_>>());
    for version in ["--tls-max 1.2", "--tlsv1.3"] {
        for (client, expected) in [
            ("", ""),
            ("-E old.pem", ""),
            ("-E v1.pem", "OK"),
            ("-E ca.pem", "OK"),
        ] {
            let answer = h1.sh(&format!(
                "cd {dir}; curl -sSk {version} {client} --key key.pem https://127.0.0.1:2376/_ping"
            ));
            assert_eq!(answer.stdout, expected, "{version} {client}: {answer:?}");
        }
    }
    if !crate::common::skip_part_on_docker() {
        let log = std::fs::read_to_string(h1.log()).unwrap();
        for why in ["certificate \"old\" expired on", "it has no certificate"] {
            let line = format!("refused a client of the API: {why}");
            assert_eq!(log.matches(&line).count(), 1, "{log}");
        }
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn context_with_ssh_needs_only_a_login() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let (_server, path) = crate::common::sshd::start(&h1);
    let address = h1.addr;
    h2.ok(&format!(
        "docker context create far --docker host=ssh://root@{address}"
    ));
    let docker = format!("{path} docker --context far");
    h2.ok(&format!("{docker} run -d --name web busybox sleep 1d"));
    assert_eq!(h1.ok("docker ps --format '{{.Names}}'"), "web");
    let echoed = h2.ok(&format!(
        "seq 100000 | {docker} exec -i web sh -c 'wc -l; echo end'"
    ));
    assert_eq!(echoed, "100000\nend");
    let terminal = h2.ok(&format!(
        "script -qec '{docker} exec -it web tty' /dev/null"
    ));
    // At the end of its input, `script` sends a character that the terminal may echo.
    assert!(terminal.contains("/dev/pts/0"), "{terminal}");
    lab.assert_clean();
}

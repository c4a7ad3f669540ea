//! System calls of containers and build steps.

use lab::Host;

use crate::common::{Shell as _, TestLab, skip_on_docker};

/// Prints the calls that fail with `EPERM`. Their arguments are harmless, and the kernel itself
/// answers none of them with this error. No socket is ever connected.
const PROBE: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <sys/personality.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>
#define TRY(name, call) if ((call) < 0 && errno == EPERM) printf("%s ", name)
static void *nothing(void *unused) { return unused; }
int main(void) {
    struct timex only_read = {0};
    pthread_t thread;
    if (pthread_create(&thread, 0, nothing, 0) || pthread_join(thread, 0)) printf("threads ");
    TRY("inet", socket(AF_INET, SOCK_STREAM, 0));
    TRY("alg", socket(AF_ALG, -1, 0));
    TRY("vsock", socket(AF_VSOCK, -1, 0));
    long wide = syscall(SYS_socket, 1UL << 32 | AF_ALG, -1, 0);
    if (wide < 0 && errno == EINVAL && socket(AF_ALG, -1, 0) < 0 && errno == EPERM) printf("alg-by-high-bits ");
    TRY("personality-query", personality(0xffffffff));
    TRY("no-aslr", personality(ADDR_NO_RANDOMIZE));
    TRY("process_vm_readv", syscall(SYS_process_vm_readv, getpid(), 0, 0, 0, 0, 0));
    TRY("clock_adjtime", clock_adjtime(CLOCK_REALTIME, &only_read));
    TRY("keyctl", syscall(SYS_keyctl, -1, 0, 0, 0, 0));
    TRY("unshare", unshare(0));
    TRY("clone-namespace", syscall(SYS_clone, CLONE_NEWUSER | CLONE_FS, 0, 0, 0, 0));
    puts("refused");
}
"#;

const REFUSED: &str = "alg vsock no-aslr keyctl unshare clone-namespace refused";

/// Prints what confines the process that runs it.
const REPORT: &str = "/probe; grep -E '^(Cap|NoNewPrivs|Seccomp:)' /proc/self/status; ulimit -n
grep -E ' /(sys|proc)' /proc/mounts | awk '{print $2, substr($4, 1, 2)}' | sort
mknod /null c 1 3 && echo >/null && echo null is open; mknod /full0 c 240 0 && cat /full0 2>&1
ls /sys/class/net";

/// Builds the image `probe`, and returns its context.
fn build_probe(host: &Host) -> String {
    let dir = host.dir().join("probe");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("probe.c"), PROBE).unwrap();
    std::fs::write(dir.join("report"), REPORT).unwrap();
    let dir = dir.display().to_string();
    host.ok(&format!(
        "cd {dir} && cc -static -pthread -o probe probe.c && docker create --name probe busybox true && \
         docker cp probe probe:/ && docker cp report probe:/ && docker commit probe probe"
    ));
    dir
}

#[lab::test(full)]
fn the_default_filter_is_an_allow_list_and_profiles_are_read_in_any_case() {
    if skip_on_docker("Docker 20.10 has an older seccomp profile") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dir = build_probe(&host);
    let refused = |options: &str| {
        host.ok(&format!(
            "docker run --rm --network none {options} probe /probe"
        ))
    };
    assert_eq!(refused(""), REFUSED);
    assert_eq!(refused("--user 1000 --cap-drop ALL"), REFUSED);
    assert_eq!(
        refused("--cap-add SYS_ADMIN"),
        "alg vsock no-aslr keyctl refused"
    );
    assert_eq!(refused("--security-opt seccomp=unconfined"), "refused");

    let option = format!("--security-opt seccomp={dir}/profile");
    let write = |text: &str| std::fs::write(format!("{dir}/profile"), text).unwrap();
    write(
        r#"{"DefaultAction": "SCMP_ACT_ALLOW", "Syscalls": [{"Names": ["keyctl"], "Action": "SCMP_ACT_ERRNO"}]}"#,
    );
    assert_eq!(refused(&option), "keyctl refused");
    write(r#"{"default_action": "SCMP_ACT_ERRNO"}"#);
    let error = host
        .sh(&format!("docker create {option} probe /probe"))
        .stderr;
    assert!(error.contains("missing field `defaultAction`"), "{error}");
    lab.assert_clean();
}

#[lab::test(full)]
fn build_steps_are_confined_like_containers() {
    if skip_on_docker("Docker 20.10 has an older seccomp profile") {
        return;
    }
    let flags = ["--no-new-privileges", "--default-ulimit=nofile=777"];
    let lab = TestLab::with_flags(&[1], &flags);
    let [host] = lab.hosts();
    let dir = build_probe(&host);
    let container = host.ok("docker run --rm --network none probe sh /report");
    assert!(
        container.starts_with(REFUSED) && container.ends_with("\nlo"),
        "{container}"
    );
    let build = |flag: &str| {
        let dockerfile = format!("FROM probe\nRUN {flag} sh /report >/seen\n");
        std::fs::write(format!("{dir}/Dockerfile"), dockerfile).unwrap();
        host.sh(&format!("docker build --network none -t built {dir}"))
    };
    let refused = build("--network=host").stderr;
    assert!(
        refused.contains("RUN --network needs BuildKit"),
        "{refused}"
    );
    let built = build("");
    assert_eq!(built.status, 0, "{}", built.stderr);
    assert_eq!(
        host.ok("docker run --rm --network none built cat /seen"),
        container
    );
    lab.assert_clean();
}

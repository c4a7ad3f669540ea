//! Checks that the programs which the daemon runs are installed, and that they start.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use subprocess::Call;

use crate::installation::Settings;
use crate::report::Report;

const CHECK: &str = "programs";
const PATIENCE: Duration = Duration::from_secs(5);

pub async fn check(report: &mut Report, settings: Option<&Settings>) {
    let runtime = settings.and_then(|s| s.runtime.as_deref());
    let runtime = runtime.unwrap_or("runc");
    check_runtime(report, runtime, settings).await;
    for (name, user, package) in [
        ("ps", "docker top", "procps"),
        ("git", "a build from a Git repository", "git"),
        ("xz", "BuildKit's ADD of a .tar.xz file", "xz-utils or xz"),
    ] {
        if engine::find_program(name).is_none() {
            let text = format!("{name} is missing: {user} needs it");
            report.warning(CHECK, text, &format!("install {package}"));
        }
    }
    if settings.is_none_or(|settings| settings.containers.init_path.is_none())
        && engine::find_init().is_none()
    {
        report.warning(
            CHECK,
            "an init program is missing: --init and init: true need it",
            "install tini or catatonit",
        );
    }
    match settings.map(|settings| engine::has_seccomp_filter(&settings.containers.seccomp)) {
        Some(Err(error)) => report.problem(
            CHECK,
            format!("no container starts with the default seccomp profile: {error}"),
            "fix its file, or remove the setting seccomp-profile",
        ),
        Some(Ok(false)) => report.warning(
            CHECK,
            "containers have no seccomp filter",
            "remove the setting seccomp-profile",
        ),
        Some(Ok(true)) | None => {}
    }
    if engine::has_systemd()
        && Path::new("/etc/systemd/system/pontoon.socket.d/docker.conf").exists()
        && !Path::new("/etc/systemd/system/docker.service").is_symlink()
    {
        report.warning(
            CHECK,
            "docker.service is not a name of Pontoon's unit: units that require it do not start",
            "install Pontoon again, which takes the name or says why it cannot",
        );
    }
    report.otherwise_ok(CHECK, format!("{runtime}, ps, git and xz are installed"));
}

async fn check_runtime(report: &mut Report, name: &str, settings: Option<&Settings>) {
    let Some(program) = engine::find_program(name) else {
        let text = format!("{name} is missing: no container starts");
        report.problem(CHECK, text, &format!("install {name}"));
        return;
    };
    let version = ask_version(&program).await;
    if let Ok(text) = &version
        && text.starts_with("crun version")
    {
        report.warning(
            CHECK,
            "builds use crun, which lets their steps open the host's console",
            "install runc, and remove the setting default-runtime",
        );
        if !engine::can_replace_runc(text) {
            report.warning(
                CHECK,
                "new containers get a crun that is old, faulty or incomplete",
                "upgrade crun, or install runc and make it the default runtime",
            );
        }
    }
    if version.is_ok() {
        check_escapes(
            report,
            &program,
            settings.is_some_and(|s| s.refuses_escapes),
        );
    }
    if let Err(error) = version {
        let text = format!("{name} is broken: {} --version: {error}", program.display());
        let advice = format!("install {name} again: no container starts without it");
        report.problem(CHECK, text, &advice);
    }
}

fn check_escapes(report: &mut Report, program: &Path, is_refused: bool) {
    let escapes = engine::runc_escapes(program);
    if escapes.is_empty() {
        return;
    }
    if is_refused {
        let text = format!(
            "{} has known escapes, so no container starts ({})",
            program.display(),
            escapes.join(", ")
        );
        return report.problem(CHECK, text, engine::RUNC_ADVICE);
    }
    let text = format!(
        "{} has known escapes: a hostile image or container may take over the host ({})",
        program.display(),
        escapes.join(", ")
    );
    let advice = "install Pontoon from a release's archive or package, which bring a current runc, and remove the setting default-runtime";
    report.warning(CHECK, text, advice);
}

async fn ask_version(program: &Path) -> Result<String> {
    let mut command = Command::new(program);
    command.arg("--version");
    let output = match Call::new(command, PATIENCE).output().await {
        Err(error) if error.kind() == ErrorKind::TimedOut => bail!("it does not end"),
        output => output?,
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    let status = output.status.to_string();
    let why = errors.lines().next().unwrap_or(&status);
    ensure!(output.status.success(), "{why}");
    ensure!(
        !output.stdout.is_empty() || !errors.is_empty(),
        "it prints nothing"
    );
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

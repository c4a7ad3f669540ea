//! Compiles the BPF programs in `bpf/` with clang.

use std::error::Error;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=bpf");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    for entry in std::fs::read_dir("bpf")? {
        let source = entry?.path();
        if let (Some("c"), Some(name)) = (extension(&source), source.file_stem()) {
            compile(&source, &out.join(name).with_extension("o"))?;
        }
    }
    Ok(())
}

fn extension(path: &Path) -> Option<&str> {
    path.extension().and_then(OsStr::to_str)
}

fn compile(source: &Path, object: &Path) -> Result<(), Box<dyn Error>> {
    // Debian keeps some of the kernel's headers in a directory for each architecture, where clang does not look for BPF.
    // What the programs use of them is the same for amd64 and arm64, so a cross build takes this machine's.
    let headers = format!("/usr/include/{}-linux-gnu", std::env::consts::ARCH);
    // `-g` describes the maps.
    let status = Command::new("clang")
        .args(["-target", "bpf", "-mcpu=v3", "-O2", "-g"])
        .args(["-Wall", "-Wextra", "-Werror", "-idirafter", &headers, "-c"])
        .arg(source)
        .arg("-o")
        .arg(object)
        .status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(format!(
            "clang cannot compile {}: see above. If headers are missing, install libbpf-dev and linux-libc-dev",
            source.display()
        )
        .into()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err("clang is missing, which compiles the eBPF programs: install clang and libbpf-dev (or run scripts/setup build)".into())
        }
        Err(error) => Err(format!("cannot run clang: {error}").into()),
    }
}

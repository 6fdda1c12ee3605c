//! Generates the message types of `proto/` into `OUT_DIR`, without a protoc on the machine, and
//! the descriptors that their JSON form is made by. It also tells the code its commit.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const FILES: [&str; 9] = [
    "proto/auth.proto",
    "proto/kv.proto",
    "proto/rpc.proto",
    "proto/v3lock.proto",
    "proto/v3election.proto",
    "proto/health.proto",
    "proto/peer.proto",
    "proto/storage.proto",
    "proto/insight.proto",
];

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The commit that `RINGBOLT_COMMIT` names, or else that of this checkout. Debug builds do not ask
/// git, because each commit would then rebuild all tests.
fn commit() -> Option<String> {
    println!("cargo:rerun-if-env-changed=RINGBOLT_COMMIT");
    if let Some(given) = env::var("RINGBOLT_COMMIT").ok().filter(|given| !given.is_empty()) {
        return Some(given);
    }
    // Unpacked sources may lie within the repository of another project.
    if env::var("PROFILE").ok()? != "release" || !Path::new(".git").exists() {
        return None;
    }
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rustc-env=BUILT_COMMIT={}", commit().as_deref().unwrap_or("unknown"));
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.open_files(FILES)?;
    let folder = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo names no OUT_DIR")?);
    compiler.include_source_info(false).include_imports(true);
    fs::write(folder.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let mut config = prost_build::Config::new();
    // A message finds its descriptor by its name.
    config.enable_type_names();
    // Keys and values stay slices of the buffer they arrived in.
    config.bytes(["."]);
    // Those that hold a secret say by hand what of them may be printed: src/wire/secrets.rs.
    config.skip_debug([
        "authpb.User",
        "etcdserverpb.AuthenticateRequest",
        "etcdserverpb.AuthenticateResponse",
        "etcdserverpb.AuthUserAddRequest",
        "etcdserverpb.AuthUserChangePasswordRequest",
        "peer.Auth",
    ]);
    config.compile_fds(compiler.include_source_info(true).file_descriptor_set())?;
    Ok(())
}

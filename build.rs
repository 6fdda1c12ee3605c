//! Generates the message types of `proto/` into `OUT_DIR`, without a protoc on the machine, and
//! the descriptors that their JSON form is made by.

use std::error::Error;
use std::path::PathBuf;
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

fn main() -> Result<(), Box<dyn Error>> {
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

//! Compiles the proto files. Needs no `protoc`.

#[path = "build/json.rs"]
mod json;

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let services =
        ["backups", "snapshot_groups", "survey"].map(|name| format!("ballast/v1/{name}.proto"));
    let files = protox::compile(services, ["proto"])?;
    json::generate(&files)?;
    // Ordered maps keep labels sorted in tables and JSON.
    let builder = tonic_prost_build::configure().btree_map(".").bytes(".ballast.v1.WorkerMessage");
    // A server that lacks a call answers UNIMPLEMENTED.
    builder.generate_default_stubs(true).compile_fds(files)?;
    Ok(())
}

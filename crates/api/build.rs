//! Compiles the proto files. Needs no `protoc`.

#[path = "build/calls.rs"]
mod calls;
#[path = "build/json.rs"]
mod json;

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let services = ["admin", "backups", "snapshot_groups", "survey"]
        .map(|name| format!("ballast/v1/{name}.proto"));
    let files = protox::compile(services, ["proto"])?;
    let mut code = String::new();
    calls::generate(&files, &mut code)?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("calls.rs"), code)?;
    json::generate(&files)?;
    // Ordered maps keep labels sorted in tables and JSON.
    let builder = tonic_prost_build::configure().btree_map(".").bytes(".ballast.v1.WorkerMessage");
    // Only tests use tonic's servers, as mocks. One that lacks a call answers UNIMPLEMENTED.
    builder.generate_default_stubs(true).compile_fds(files)?;
    Ok(())
}

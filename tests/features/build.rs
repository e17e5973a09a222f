//! Empty: cargo ignores build dependencies without a build script.

fn main() {}

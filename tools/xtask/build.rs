//! Build script: tells `src/setup/rocksdb.rs` for which platform and CPU features cargo compiles in this checkout.

use std::env;

fn main() {
    let words = ["TARGET", "CARGO_CFG_TARGET_FEATURE"].map(|name| env::var(name).unwrap_or_default());
    println!("cargo::rustc-env=QUIPU_TARGET={}", words.join(","));
    println!("cargo::rerun-if-changed=build.rs");
}

//! Build script: sets `cfg(unoptimised)` for `src/hash/lanes.rs`. `cfg(debug_assertions)` cannot tell, because a build
//! can have both assertions and optimisation.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(unoptimised)");
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo::rustc-cfg=unoptimised");
    }
}

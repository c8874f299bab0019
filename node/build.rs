//! Build script of the daemon: embeds the explorer's files, links the CPU feature check, makes RocksDB use mimalloc,
//! and marks an unoptimised build.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    if !target_is("OS", "linux") {
        println!("cargo::error=Quipu needs Linux. On other systems, use a virtual machine; see docs/install.md");
        return Ok(());
    }
    link_cpu_check();
    share_allocator();
    mark_unoptimised_build();
    embed_explorer_files()
}

fn target_is(what: &str, value: &str) -> bool {
    env::var(format!("CARGO_CFG_TARGET_{what}")).is_ok_and(|is| is == value)
}

/// Sets `cfg(unoptimised)` for `src/telemetry/version.rs`. Every profile that inherits from `dev` counts.
fn mark_unoptimised_build() {
    println!("cargo::rustc-check-cfg=cfg(unoptimised)");
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") || env::var("PROFILE").is_ok_and(|name| name == "debug") {
        println!("cargo::rustc-cfg=unoptimised");
    }
}

/// Links `cpu_check.c` into every program that uses this crate.
fn link_cpu_check() {
    println!("cargo::rerun-if-changed=cpu_check.c");
    if !target_is("ARCH", "x86_64") {
        return;
    }
    let features = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    cc::Build::new()
        .file("cpu_check.c")
        .define("REQUIRED", format!("\",{features},\"").as_str())
        .inherit_rustflags(false)
        .flag("-march=x86-64")
        // No symbol refers to the check, so the linker would otherwise drop it.
        .link_lib_modifier("+whole-archive")
        .compile("quipu_cpu_check");
}

/// Makes RocksDB use the daemon's allocator, mimalloc, by replacing the C++ operators `new` and `delete`.
///
/// Block cache entries and write buffers are allocated by one thread and freed by another. With the system allocator,
/// each arena then grows to its own peak, fragments and slows down.
///
/// The array, sized and `nothrow` forms call the two operators replaced here (ISO C++, `[new.delete]`). The aligned
/// forms are not replaced and remain a matching pair. RocksDB must not be built with `ROCKSDB_MALLOC_USABLE_SIZE`,
/// which passes pointers from `new` to the system allocator; `librocksdb-sys` does not set it. If memory runs out,
/// `new` aborts, as Rust does, instead of throwing.
fn share_allocator() {
    let [linked, ours] = ["ROCKSDB_LIB_DIR", "QUIPU_ROCKSDB_LIB_DIR"].map(|name| {
        println!("cargo::rerun-if-env-changed={name}");
        env::var_os(name)
    });
    // `cargo xtask setup` builds its library with `librocksdb-sys`. The options of any other library are unknown.
    let is_foreign = linked.is_some() && linked != ours;
    if is_foreign || !(target_is("ENV", "gnu") && target_is("POINTER_WIDTH", "64")) {
        return;
    }
    // `operator new(size_t)` and `operator delete(void*)`; exported, so that the C++ library calls them too.
    for (theirs, ours) in [("_Znwm", "mi_new"), ("_ZdlPv", "mi_free")] {
        println!("cargo::rustc-link-arg-bins=-Wl,--undefined={ours},--defsym={theirs}={ours}");
        println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol={theirs}");
    }
}

/// Generates `explorer.rs`, a list that embeds the name and contents of every file in `explorer/`.
fn embed_explorer_files() -> io::Result<()> {
    println!("cargo::rerun-if-changed=explorer");
    let folder = Path::new(&env::var("CARGO_MANIFEST_DIR").map_err(io::Error::other)?).join("explorer");
    let mut names = Vec::new();
    for file in fs::read_dir(&folder)? {
        let file = file?;
        if file.file_type()?.is_file() {
            names.push(file.file_name().into_string().map_err(|name| io::Error::other(format!("{name:?}")))?);
        }
    }
    names.sort_unstable();
    let mut list = String::from("&[\n");
    for name in names {
        // Resolve the directory at compile time: another checkout may share the target directory and reuse this
        // generated file.
        let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/explorer/", {name:?})"#);
        writeln!(list, "    ({name:?}, include_bytes!({path})),").map_err(io::Error::other)?;
    }
    list.push(']');
    let out = env::var("OUT_DIR").map_err(io::Error::other)?;
    fs::write(Path::new(&out).join("explorer.rs"), list)
}

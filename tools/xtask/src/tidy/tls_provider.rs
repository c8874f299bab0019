//! Check that every TLS configuration outside tests starts from `quipu_tls::provider`.
//!
//! rustls's own provider would work too, but silently without the post-quantum key exchange. Clippy cannot forbid it,
//! because `clippy.toml` has one list of methods, which only the deterministic crates turn on.

use std::path::Path;

use crate::command;

/// `builder` and `builder_with_protocol_versions` choose rustls's provider if the process has installed none.
const FORBIDDEN: [&str; 3] = ["default_provider", "Config::builder()", "Config::builder_with_protocol_versions"];

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        let is_rust = Path::new(&file).extension().is_some_and(|extension| extension == "rs");
        let is_exempt = ["crypto/tls/", "tools/xtask/", "/tests"].iter().any(|part| file.contains(part));
        if !is_rust || is_exempt {
            continue;
        }
        let text = std::fs::read_to_string(root.join(&file))?;
        if text.contains("rustls") && FORBIDDEN.iter().any(|call| text.contains(call)) {
            problems.push(format!("{file}: this lacks the post-quantum key exchange; use `quipu_tls::provider()`"));
        }
    }
    Ok(problems)
}

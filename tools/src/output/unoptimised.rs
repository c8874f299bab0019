//! What commands say about programs that were compiled without optimisation, as the demo's are.

use quipu_node::{VERSION, is_unoptimised};

use super::Output;

/// What the user should do about an unoptimised program.
pub(crate) const ADVICE: &str = "for production and for measurements, use the programs of `cargo xtask install`";

/// Says so if this program is unoptimised.
pub(crate) fn this_program() -> Option<&'static str> {
    is_unoptimised(VERSION).then_some("this quipu is an unoptimised build, which is many times slower")
}

/// Names the nodes that run an unoptimised program, if there are any. Each item is a node's name and its version.
pub(crate) fn nodes<'a>(versions: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<String> {
    let unoptimised = versions.into_iter().filter(|(_, version)| is_unoptimised(version));
    let names = Vec::from_iter(unoptimised.map(|(name, _)| name));
    (!names.is_empty())
        .then(|| format!("an unoptimised build, which is many times slower, runs on {}", names.join(", ")))
}

/// Reports what [`this_program`] or [`nodes`] has found as a warning.
pub(crate) fn warn(output: Output, finding: Option<&str>) {
    output.warn_all(finding.map(|finding| format!("{finding}; {ADVICE}")));
}

/// Warns at once if this program is unoptimised. For the start of a service, which has no result to carry a warning.
pub(crate) fn warn_of_service(output: Output) {
    if let Some(finding) = this_program() {
        warn(output, Some(finding));
        output.flush_warnings();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unoptimised_nodes_are_named() {
        assert_eq!(nodes([("a", "0.1.0"), ("b", "0.4.0")]), None);
        let text = nodes([("a", "0.4.0+unoptimised"), ("b", "0.4.0"), ("c", "0.5.0+unoptimised")]).unwrap();
        assert!(text.ends_with("runs on a, c"), "{text}");
    }
}

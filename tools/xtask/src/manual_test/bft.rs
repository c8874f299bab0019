//! Rewrites the commands of a page so that they run on BFT networks.

use super::PageCommand;

/// Gives each new development network four nodes and the BFT engine. Returns whether there is one.
///
/// A command that ends with `--nodes 1` keeps its single Raft node, which the example of a fork needs.
pub(super) fn adapt(steps: &mut [PageCommand]) -> bool {
    let mut has_network = false;
    for step in steps {
        if step.command.contains("quipu network up ") {
            for usual in ["--nodes 1 ", "--nodes 3 "] {
                has_network |= step.command.contains(usual);
                step.command = step.command.replace(usual, "--nodes 4 --engine bft ");
            }
            // The status lists more nodes, and any of them may lead.
            let loosen = |line: &String| [line.replace(" leader ", " "), "...".to_owned()];
            step.output = step.output.iter().flat_map(loosen).collect();
            step.output.dedup();
        }
    }
    has_network
}

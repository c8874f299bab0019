//! The checks of `doctor` on the whole network: cut links between nodes, and the engines that they run.

use quipu_client::protocol::OrderingEngine;
use quipu_crypto::id::Slot;
use quipu_ledger::quorum::QuorumRule;

use super::Diagnosis;
use crate::rpc::connectivity::Connectivity;

const OPEN_PORTS: &str = "open the nodes' UDP ports to each other in both directions, or use tunnels (docs/tunnels.md)";

pub(super) fn run_checks(network: &Connectivity, voters: &[Slot], rule: QuorumRule) -> impl Iterator<Item = Diagnosis> {
    [check_links(network, voters, rule), check_engines(network)].into_iter().flatten()
}

fn check_links(network: &Connectivity, voters: &[Slot], rule: QuorumRule) -> Option<Diagnosis> {
    const CHECK: &str = "links";
    let summary = network.summary()?;
    let cuts = network.cut_lines();
    let is_bft = rule == QuorumRule::Byzantine;
    let has_quorum = network.may_reach_quorum(voters, rule);
    if cuts.is_empty() && is_bft && !has_quorum {
        let detail = format!("{summary}, but a quorum is {} voters", rule.size(voters.len()));
        return Some(Diagnosis::warning(CHECK, detail, "start the other voters; nothing is committed until then"));
    }
    if cuts.is_empty() {
        return Some(Diagnosis::passed(CHECK, summary));
    }
    let has_raft = network.engines().iter().any(|(engine, _)| *engine == OrderingEngine::Raft);
    let outlook = if is_bft && has_quorum {
        "the BFT engine needs two thirds of the voters to reach each other, and cut links can make its leader change often"
    } else if is_bft {
        "no voter reaches two thirds of the voters, so nothing can be committed"
    } else if !has_quorum {
        "no voter reaches a majority, so neither engine can elect a leader"
    } else if has_raft {
        "if links stay cut, set engine = \"paxos\" in each node.toml: Paxos has a leader whenever one voter reaches a \
         majority, and Raft may not"
    } else {
        "Paxos keeps a leader, but a node that does not reach the leader cannot forward writes"
    };
    let detail = format!("{summary}; {}", cuts.join("; "));
    Some(Diagnosis::warning(CHECK, detail, format!("{OPEN_PORTS}; {outlook}")))
}

fn check_engines(network: &Connectivity) -> Option<Diagnosis> {
    const CHECK: &str = "engine";
    match network.engines().as_slice() {
        [] => None,
        [(engine, _)] => Some(Diagnosis::passed(CHECK, engine.name())),
        mixed => {
            let groups = mixed.iter().map(|(engine, names)| format!("{engine} on {}", names.join(", ")));
            let advice = "this is safe, but Paxos copes with cut links best once every node runs it; set the same \
                          engine in each node.toml, and restart the nodes one at a time";
            Some(Diagnosis::warning(CHECK, Vec::from_iter(groups).join("; "), advice))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::DiagnosisStatus;
    use super::*;
    use crate::rpc::connectivity::tests::network;

    #[test]
    fn paxos_is_suggested_only_if_it_would_help() {
        let check = |engine, works: fn(u32, u32) -> bool| {
            let rule = if engine == OrderingEngine::Bft { QuorumRule::Byzantine } else { QuorumRule::Majority };
            check_links(&network(5, engine, works), &[1, 2, 3, 4, 5].map(Slot), rule).unwrap()
        };
        assert_eq!(check(OrderingEngine::Raft, |_, _| true).status, DiagnosisStatus::Passed);
        let star = check(OrderingEngine::Raft, |low, _| low == 1);
        assert_eq!(star.status, DiagnosisStatus::Warning);
        assert_eq!(star.detail, "6 of 10 cut; n2, n3, n4, n5: linked only to n1");
        assert!(star.advice.contains("set engine = \"paxos\""), "{star:?}");
        let star = check(OrderingEngine::Paxos, |low, _| low == 1);
        assert!(star.advice.contains("Paxos keeps a leader"), "{star:?}");
        let pair = check(OrderingEngine::Raft, |_, high| high == 2);
        assert!(pair.advice.contains("neither engine"), "{pair:?}");
        let three = check(OrderingEngine::Bft, |_, high| high <= 3);
        assert!(three.advice.contains("nothing can be committed"), "{three:?}");
        let four = check(OrderingEngine::Bft, |_, high| high <= 4);
        assert!(four.advice.contains("the BFT engine needs"), "{four:?}");
        let running = network(3, OrderingEngine::Bft, |_, _| true);
        let few = check_links(&running, &[1, 2, 3, 4, 5].map(Slot), QuorumRule::Byzantine).unwrap();
        assert!(few.detail.ends_with("a quorum is 4 voters"), "{few:?}");
    }
}

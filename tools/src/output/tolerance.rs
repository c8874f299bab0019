//! How many faulty voters and organisations a network tolerates. `docs/security.md` explains the numbers.

use std::collections::BTreeMap;
use std::fmt;

use quipu_ledger::membership::Membership;
use quipu_ledger::quorum::{QuorumRule, majority};

/// The fewest voters with which the BFT engine tolerates a dishonest one.
pub(crate) const MIN_BFT_VOTERS: u32 = 4;

/// What the voters of one membership tolerate.
pub(crate) struct Tolerance {
    rule: QuorumRule,
    /// For each voter set, the number of voters of each organisation, largest first. There are two sets while the voters
    /// change.
    sets: Vec<Vec<usize>>,
    organisations: usize,
    approvals: u32,
    has_certificates: bool,
}

impl Tolerance {
    pub(crate) fn of(membership: &Membership, rule: QuorumRule) -> Self {
        let sets = [Vec::from_iter(membership.voters()), Vec::from_iter(&membership.outgoing)];
        let sets = sets.into_iter().filter(|voters| !voters.is_empty()).map(|voters| {
            let mut counts = BTreeMap::<&str, usize>::new();
            for voter in voters {
                let count = counts.entry(&voter.organisation).or_default();
                *count = count.saturating_add(1);
            }
            let mut counts = Vec::from_iter(counts.into_values());
            counts.sort_unstable_by(|left, right| right.cmp(left));
            counts
        });
        Self {
            rule,
            sets: sets.collect(),
            organisations: membership.organisations.len(),
            approvals: membership.parameters.approvals,
            has_certificates: membership.parameters.certificates,
        }
    }

    /// Why one of several organisations controls the network, or a BFT network lacks its guarantee, and what
    /// to do about it.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        let has_quorum = |set: &Vec<usize>| set.first() >= Some(&majority(set.iter().sum()));
        let is_bft = self.rule == QuorumRule::Byzantine;
        let [(voters, organisations), ..] = self.rows();
        if is_bft && voters == 0 {
            Some("with fewer than four voters, the network tolerates no dishonest one; add voters")
        } else if self.organisations < 2 {
            None
        } else if is_bft && organisations == 0 {
            Some("one organisation runs more voters than may be dishonest; give each fewer than a third of the voters")
        } else if self.sets.iter().any(has_quorum) {
            Some("one organisation runs a majority of the voters; spread the voters over more organisations")
        } else {
            (self.approvals == 1).then_some("one organisation alone can change the membership; require more approvals")
        }
    }

    /// What a change of a BFT network's voters takes away from its guarantee. Empty for other networks.
    pub(crate) fn warnings_for_change(&self, after: &Self) -> Vec<String> {
        if self.rule != QuorumRule::Byzantine || self.sets == after.sets {
            return Vec::new();
        }
        let [(old, _), ..] = self.rows();
        let [(new, _), ..] = after.rows();
        let lowered =
            (new < old).then(|| format!("the number of voters that may be dishonest falls from {old} to {new}"));
        lowered.into_iter().chain(after.warning().map(str::to_owned)).collect()
    }

    /// The numbers of voters and of organisations that may be faulty: for receipts not to conflict, for an honest voter
    /// to check each certified block, and for writes to go on.
    fn rows(&self) -> [(usize, usize); 3] {
        if self.rule == QuorumRule::Byzantine {
            return [self.row(|voters| self.rule.tolerated(voters)); 3];
        }
        // Two quorums share two voters if the number of voters is even, and otherwise one.
        let is_changing = self.sets.len() > 1;
        [
            self.row(|voters| usize::from(voters.is_multiple_of(2) && !is_changing)),
            self.row(|voters| majority(voters).saturating_sub(1)),
            self.row(|voters| voters.saturating_sub(majority(voters))),
        ]
    }

    /// `faulty` gives the tolerated number of voters for the size of a voter set.
    fn row(&self, faulty: impl Fn(usize) -> usize) -> (usize, usize) {
        let rows = self.sets.iter().map(|set| {
            let voters = faulty(set.iter().sum());
            let fitting = set.iter().scan(voters, |left, count| left.checked_sub(*count).map(|rest| *left = rest));
            (voters, fitting.count())
        });
        let smallest = rows.reduce(|one, other| (one.0.min(other.0), one.1.min(other.1)));
        smallest.unwrap_or_default()
    }
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |count: usize| match count {
            0 => "fewer than the largest organisation runs".to_owned(),
            1 => "enough for any one organisation".to_owned(),
            _ => format!("enough for any {count} organisations"),
        };
        let [receipts, validity, liveness] = self.rows().map(|(voters, organisations)| match voters {
            0 => "no voter is".to_owned(),
            1 => format!("at most 1 voter ({}) is", count(organisations)),
            _ => format!("at most {voters} voters ({}) are", count(organisations)),
        });
        if self.has_certificates {
            writeln!(f, "no two receipts conflict if {receipts} dishonest")?;
            writeln!(f, "an honest voter checks each certified block if {validity} dishonest")?;
        } else {
            writeln!(f, "without certificates, the network tolerates no dishonest node")?;
        }
        let dishonest = if self.rule == QuorumRule::Byzantine { "dishonest, " } else { "" };
        write!(f, "writes go on if {liveness} {dishonest}down or denied")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tolerance(sets: &[&[usize]], approvals: u32) -> Tolerance {
        Tolerance {
            rule: QuorumRule::Majority,
            sets: sets.iter().map(|set| set.to_vec()).collect(),
            organisations: sets[0].len(),
            approvals,
            has_certificates: true,
        }
    }

    #[test]
    fn the_numbers_for_one_to_seven_voters_are_those_of_the_manual() {
        let manual = include_str!("../../../docs/security.md");
        for (row, formula) in ["2q - n - 1", "q - 1", "n - q"].into_iter().enumerate() {
            let cells = (1..=7).map(|voters| {
                let (voters, organisations) = tolerance(&[&vec![1; voters]], 2).rows()[row];
                assert_eq!(voters, organisations);
                format!(" {voters} |")
            });
            let line = format!("| `{formula}` |{}\n", String::from_iter(cells));
            assert!(manual.contains(&line), "{line}");
        }
    }

    #[test]
    fn the_largest_organisations_and_the_weaker_voter_set_count() {
        assert_eq!(tolerance(&[&[2, 1, 1]], 2).rows(), [(1, 0), (2, 1), (1, 0)]);
        assert_eq!(tolerance(&[&[1; 6], &[1; 4]], 2).rows(), [(0, 0), (2, 2), (1, 1)]);
    }

    #[test]
    fn bft_tolerates_fewer_than_a_third_and_warns_of_what_weakens_that() {
        let bft = |set: &[usize]| Tolerance { rule: QuorumRule::Byzantine, ..tolerance(&[set], 2) };
        assert_eq!(bft(&[1; 5]).rows(), [(1, 1); 3]);
        assert_eq!(bft(&[2, 2, 2, 1]).rows(), [(2, 1); 3]);
        assert_eq!(bft(&[2, 2, 2, 1]).warning(), None);
        assert!(bft(&[2, 2, 2]).warning().unwrap().contains("fewer than a third"));
        assert!(bft(&[3]).warning().unwrap().contains("fewer than four"));
        let change = |before: &[usize], after: &[usize]| bft(before).warnings_for_change(&bft(after)).join("\n");
        assert!(change(&[1; 7], &[1; 6]).ends_with("falls from 2 to 1"));
        assert!(change(&[1; 4], &[2, 1, 1, 1]).starts_with("one organisation"));
        assert_eq!(change(&[1; 5], &[1; 4]), "");
        assert_eq!(change(&[1; 3], &[1; 3]), "");
    }

    #[test]
    fn it_warns_if_one_of_several_organisations_is_in_control() {
        assert_eq!(tolerance(&[&[3]], 1).warning(), None);
        assert_eq!(tolerance(&[&[2, 1, 1]], 2).warning(), None);
        assert!(tolerance(&[&[2, 1]], 2).warning().unwrap().contains("majority"));
        assert!(tolerance(&[&[1, 1, 1]], 1).warning().unwrap().contains("approvals"));
    }
}

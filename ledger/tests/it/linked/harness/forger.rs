//! Two founding voters of a ledger, who certify a chain of their own in which any record can be written.

use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::link::Link;
use quipu_ledger::membership::Grant;
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::step::Step;
use quipu_ledger::system::system_key;
use serde_bytes::ByteBuf;

use super::Ledger;
use crate::fixture;
use crate::generated::chain::grant;
use crate::generated::names::{ALICE, put_bytes};

/// A fork from the genesis. It stays at level 0, where the system namespace is an ordinary one.
pub struct Forger(Ledger);

impl Forger {
    /// The fork of the ledger with this number.
    pub fn of(number: u8) -> Self {
        Self(Ledger::founded(number))
    }

    /// Whether the forgers are a majority of the voters that `link` trusts. The protocol then promises nothing.
    pub fn controls(link: &Link) -> bool {
        let has_voter = |slot| link.voters.voters.iter().any(|voter| voter.slot.get() == slot);
        has_voter(1) && has_voter(2)
    }

    /// A proof that `key` has `value`, under a membership that claims to follow that of `link`.
    pub fn proof(&mut self, link: &Link, key: &[u8], value: &[u8]) -> ByteBuf {
        self.state_proof(link, key, value).encode().into()
    }

    /// The step that would take `link` to the fork.
    pub fn advance(&mut self, link: &Link) -> Step {
        let header = self.state_proof(link, b"linked", b"").certification.certified;
        Step::Advance(self.0.as_link(), Box::new(header))
    }

    fn state_proof(&mut self, link: &Link, key: &[u8], value: &[u8]) -> StateProof {
        let chain = &mut self.0.chain;
        if chain.tip.membership_height() <= link.membership.height {
            while chain.tip.id().height < link.membership.height {
                chain.append(Vec::new());
            }
            chain.change_membership(|membership| grant(membership, SYSTEM_NAMESPACE, &[Grant::Everyone]));
        }
        assert_eq!(self.0.send(ALICE, [put_bytes(SYSTEM_NAMESPACE, key, value)]), Ok(()));
        let mut proof = self.0.prove(StateQuery::Key(system_key(key)), None);
        let (header, signers) = (
            self.0.chain.tip.header(),
            [1, 2].map(|slot| (slot, false, fixture::node_key(slot))),
        );
        proof.certification.certified.certificate = fixture::certificate(header, header.term, &signers);
        proof
    }
}

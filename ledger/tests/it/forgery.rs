//! Forged membership changes. Each forgery is signed with the keys that the attacker has, and stored as a node would
//! store it. Both the verifier and the independent Python verifier must find the first invalid block from the genesis
//! alone.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Incarnation, NetworkId, Slot, Term};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::Signature;
use quipu_ledger::block::{Block, BlockKind, Body, Header, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::{Membership, MembershipRecord, SignedRequest};
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoveryRequest, RecoverySummary, SignedRecovery};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::schema::{Family, height_key, meta};
use quipu_ledger::store::{LogChange, Store};
use quipu_ledger::verify::{FindingLocation, VerifyReport};
use tempfile::TempDir;

use crate::chain::with_newcomer;
use crate::fixture::raw::{delete_record, open_db, put_record, verify_export, verify_store};
use crate::fixture::*;
use crate::python;

/// A chain that somebody writes.
#[derive(Clone)]
struct Chain {
    blocks: Vec<Block>,
    tip: ChainTip,
}

impl Chain {
    /// The honest beginning: three founders, and the first of them leads.
    fn honest() -> Self {
        let genesis = genesis(1, membership(3));
        let tip = ChainTip::genesis(&genesis).unwrap();
        let mut chain = Self { blocks: vec![genesis], tip };
        chain.write(opening(&chain.tip, Term(1), 0, &[0, 1]));
        chain
    }

    /// Appends whatever it is; the next block stands on it as if it were right.
    fn write(&mut self, block: Block) {
        self.tip = self.tip.extend(&block).unwrap();
        self.blocks.push(block);
    }

    /// A block with this content, sealed by `key` in the name of the leader.
    fn sealed_by(&self, key: &SecretKey, body: Body) -> Block {
        let parent = self.tip.header();
        let time = parent.time.plus(1000);
        let header = self.tip.next(parent.term, time, parent.proposer, parent.executed, &body);
        rules::seal(header, body, key).unwrap()
    }

    /// Appends a block with this content, which the first leader seals.
    fn lead(&mut self, body: Body) {
        self.write(self.sealed_by(&node_key(0), body));
    }

    /// Asks for another membership; `administrators` approve, each for an organisation.
    fn request(&self, membership: Membership, administrators: &[SecretKey]) -> SignedRequest {
        let request = change_request(&self.tip, self.tip.header().time.plus(60_000), membership);
        let approvals = approvals(&request.hash(), administrators);
        SignedRequest { request, approvals }
    }

    fn joint(&self, request: SignedRequest) -> Body {
        let membership = self.tip.membership().joined_with(&request.request.membership);
        membership_of(MembershipRecord::Joint { membership, request })
    }

    /// The end of the change that the last block has begun.
    fn end(&self, certificate: Certificate) -> Body {
        let Items::Membership(record) = &self.blocks.last().unwrap().body().items else {
            unreachable!("the last block begins a change")
        };
        let MembershipRecord::Joint { request, .. } = record.as_ref() else {
            unreachable!("the last block begins a change")
        };
        membership_of(MembershipRecord::Final {
            membership: request.request.membership.clone(),
            joint: self.tip.id().height,
            request: request.request.hash(),
            certificate,
        })
    }

    /// The same, with a certificate of the last block by `signers`.
    fn end_by(&self, signers: &Signers) -> Body {
        self.end(certificate(self.tip.header(), Term(1), signers))
    }

    /// Asks to go on from here with this survivor alone; `administrators` approve, each for an organisation.
    fn lost(&self, survivor: u32, administrators: &[SecretKey]) -> SignedRecovery {
        approved(recovery_request(&self.tip, self.tip.header().time.plus(60_000), Slot(survivor)), administrators)
    }

    /// The recovery that `request` asks for, as the node in `slot` makes it with `key`.
    fn recovery(&self, request: SignedRecovery, slot: u32, key: &SecretKey) -> Block {
        recovery_block(&self.tip, request, slot, key)
    }

    /// What an auditor finds first once `block` is there.
    fn found_with(&self, block: Block) -> Option<(Height, &'static str)> {
        let mut chain = self.clone();
        chain.write(block);
        chain.found()
    }

    /// What an auditor finds first: at which height, and what.
    fn found(&self) -> Option<(Height, &'static str)> {
        self.first_of(&self.verified())
    }

    fn first_of(&self, report: &VerifyReport) -> Option<(Height, &'static str)> {
        let found = report.findings.first().map(|first| {
            let FindingLocation::Height(height) = first.place else {
                unreachable!("a false block has a height: {first}")
            };
            (height, first.kind)
        });
        if python::is_there() {
            let by_another = python::first_false_block(&self.blocks);
            assert_eq!(by_another, found.map(|(height, _)| height), "{found:?}");
        }
        found
    }

    fn verified(&self) -> VerifyReport {
        verify_store(self.stored().path(), &self.blocks[0])
    }

    fn stored(&self) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path(), self.tip.network(), &self.blocks[0], Incarnation([1; 16])).unwrap();
        let append: Vec<LogChange> = self.blocks[1..].iter().cloned().map(LogChange::Append).collect();
        store.write_log(&append, true).unwrap();
        drop(store);
        dir
    }

    /// The same copy, in which the forger has left out the bodies below `below`, as if they had been pruned.
    fn pruned(&self, below: Height) -> VerifyReport {
        let dir = self.stored();
        let database = open_db(dir.path());
        let headers = self.blocks.iter().map(Block::header);
        for header in headers.filter(|header| header.height < below && header.kind != BlockKind::Membership) {
            delete_record(&database, Family::Bodies, height_key(header.height));
        }
        put_record(&database, Family::Meta, meta::PRUNED, height_key(below));
        drop(database);
        verify_store(dir.path(), &self.blocks[0])
    }
}

/// The approvals of `administrators`, each in the name of an organisation.
fn approvals(request: &Hash, administrators: &[SecretKey]) -> Vec<(String, Signature)> {
    let approve = |(number, key): (usize, &SecretKey)| (format!("org-{number}"), key.sign(request));
    administrators.iter().enumerate().map(approve).collect()
}

fn approved(request: RecoveryRequest, administrators: &[SecretKey]) -> SignedRecovery {
    let approvals = approvals(&request.hash(), administrators);
    SignedRecovery { request, approvals }
}

fn administrators() -> Vec<SecretKey> {
    vec![administrator_key(0), administrator_key(1)]
}

/// A majority of the founders, and of the nodes after node 3 has replaced node 2.
fn both_majorities() -> Signers {
    vec![(0, false, node_key(0)), (2, true, node_key(2)), (3, false, node_key(3))]
}

/// An honest chain up to a change that has begun.
fn changing(asked: Membership) -> Chain {
    let mut chain = Chain::honest();
    chain.lead(chain.joint(chain.request(asked, &administrators())));
    chain
}

#[test]
fn an_honest_change_is_sound() {
    let mut chain = changing(with_newcomer(3));
    assert_eq!(chain.found(), None);
    chain.lead(chain.end_by(&both_majorities()));
    assert_eq!(chain.found(), None);
}

#[test]
fn an_outsider_with_keys_of_his_own_elects_seals_and_approves_in_vain() {
    // He elects himself.
    let mut chain = Chain::honest();
    let votes = [0, 1, 2].map(|slot| vote(&chain.tip, Term(2), Slot(0), Slot(slot), &outsider_key(slot)));
    let body = votes_of(votes.to_vec());
    let time = chain.tip.header().time.plus(1000);
    let header = chain.tip.next(Term(2), time, Slot(0), chain.tip.header().executed, &body);
    chain.write(rules::seal(header, body, &outsider_key(0)).unwrap());
    let (height, kind) = chain.found().unwrap();
    assert_eq!(height, Height(2));
    assert!(["wrong_votes", "wrong_signature"].contains(&kind), "{kind}");

    // He writes Joint and Final in the leader's name: both are as they should be, but for the keys.
    let own: Vec<SecretKey> = (0..2).map(|number| outsider_key(10 + number)).collect();
    let take_over = |sealer: &SecretKey| {
        let mut chain = Chain::honest();
        let joint = chain.joint(chain.request(taken_over(), &own));
        chain.write(chain.sealed_by(sealer, joint));
        let signers: Vec<_> =
            (0..3).flat_map(|slot| [(slot, false, outsider_key(slot)), (slot, true, outsider_key(slot))]).collect();
        chain.found_with(chain.sealed_by(sealer, chain.end_by(&signers)))
    };
    let never_agreed = Some((Height(2), "wrong_change"));
    assert_eq!(take_over(&outsider_key(0)), never_agreed);
    // Not even the leader's own key helps him.
    assert_eq!(take_over(&node_key(0)), never_agreed);

    // A request that the administrators did sign he cannot carry out.
    let chain = Chain::honest();
    let joint = chain.joint(chain.request(with_newcomer(3), &administrators()));
    let block = chain.sealed_by(&outsider_key(0), joint);
    assert_eq!(chain.found_with(block), Some((Height(2), "wrong_signature")));
}

#[test]
fn a_leader_changes_nothing_without_a_request_of_the_present() {
    let begin = |request, chain: &Chain| chain.found_with(chain.sealed_by(&node_key(0), chain.joint(request)));
    let honest = Chain::honest();
    assert_eq!(begin(honest.request(with_newcomer(3), &administrators()), &honest), None);
    let refused = Some((Height(2), "wrong_change"));
    // No approvals, or too few.
    assert_eq!(begin(honest.request(with_newcomer(3), &[]), &honest), refused);
    assert_eq!(begin(honest.request(with_newcomer(3), &administrators()[..1]), &honest), refused);

    // Its time is over.
    let request = honest.request(with_newcomer(3), &administrators());
    let mut late = honest.clone();
    for _ in 0..61 {
        late.lead(transactions_of(Vec::new()));
    }
    assert_eq!(begin(request.clone(), &late), Some((Height(63), "wrong_change")));

    // It was carried out once, and another one since.
    let mut done = changing(with_newcomer(3));
    done.lead(done.end_by(&both_majorities()));
    let mut two = with_newcomer(3);
    two.nodes.pop();
    done.lead(done.joint(done.request(two, &administrators())));
    done.lead(done.end_by(&by(&[0, 1])));
    assert_eq!(done.found(), None);
    assert_eq!(begin(request, &done), Some((Height(6), "wrong_change")));
}

#[test]
fn a_change_ends_under_no_certificate_but_one_of_both_majorities_in_one_view() {
    let chain = changing(with_newcomer(3));
    let header: Header = chain.tip.header().clone();
    let end = |certificate| chain.found_with(chain.sealed_by(&node_key(0), chain.end(certificate)));
    let signers = both_majorities();
    assert_eq!(end(certificate(&header, Term(1), &signers)), None);
    let refused = Some((Height(3), "wrong_certificate"));

    // Each signature is real, but one was given in another view.
    let mut assembled = certificate(&header, Term(1), &signers);
    assembled.signatures[1] = certificate(&header, Term(2), &signers).signatures[1];
    assert_eq!(end(assembled), refused);
    // A majority of those who come, and none of the former voters.
    assert_eq!(end(certificate(&header, Term(1), &by(&[0, 3]))), refused);
    // The outsider's own.
    let own = [(0, false, outsider_key(0)), (2, true, outsider_key(2)), (3, false, outsider_key(3))];
    assert_eq!(end(certificate(&header, Term(1), &own)), refused);

    // Four of all six, where everybody is replaced: one of the former voters is none of their majorities.
    let mut chain = changing(with_nodes(&[3, 4, 5]));
    let union = [vec![(0, true, node_key(0))], by(&[3, 4, 5])].concat();
    chain.lead(chain.end_by(&union));
    assert_eq!(chain.found(), refused);
}

/// The votes of an election stand in a body: who has none leaves it out.
#[test]
fn no_voter_alone_writes_a_history_by_leaving_out_the_bodies_that_would_betray_it() {
    let mut chain = Chain::honest();
    let mut certified = transactions_of(Vec::new());
    certified.certificate = Some(certificate(chain.tip.header(), Term(1), &by(&[0, 1])));
    chain.lead(certified);
    assert_eq!(chain.pruned(Height(2)).findings, [], "what is certified may be pruned");

    chain.write(opening(&chain.tip, Term(2), 2, &[2]));
    chain.write(next(&chain.tip, transactions_of(Vec::new())));
    assert_eq!(chain.found(), Some((Height(3), "wrong_votes")));
    let first = chain.pruned(Height(4)).findings.swap_remove(0);
    assert_eq!((first.place, first.kind), (FindingLocation::Height(Height(3)), "not_certified"));
}

/// The node in slot 2 survives, which never led.
#[test]
fn a_chain_goes_on_from_a_survivor_as_the_organisations_decide_and_every_audit_tells_it() {
    let mut chain = Chain::honest();
    chain.write(chain.recovery(chain.lost(2, &administrators()), 2, &node_key(2)));
    let recovered = chain.tip.header().clone();
    let term = recovered.term.next();
    chain.write(opening(&chain.tip, term, 2, &[2]));
    // Its own signature is a majority now, and says nothing of what was before.
    let mut body = transactions_of(Vec::new());
    body.certificate = Some(certificate(chain.tip.header(), term, &[(2, false, node_key(2))]));
    chain.write(chain.sealed_by(&node_key(2), body));
    let report = chain.verified();
    assert_eq!(report.findings, []);
    assert_eq!(report.certified, Some(Height(3)));
    let told = RecoverySummary {
        height: Height(2),
        time: recovered.time,
        survivor: "node-2".to_owned(),
        organisations: vec!["org-0".to_owned(), "org-1".to_owned()],
        certified: Height::ZERO,
    };
    assert_eq!(report.recoveries, [told]);
}

#[test]
fn a_recovery_needs_the_organisations_approval_and_must_match_it() {
    let chain = Chain::honest();
    let good = chain.lost(2, &administrators());
    let refused = Some((Height(2), "wrong_recovery"));
    let found = |request: SignedRecovery| chain.found_with(chain.recovery(request, 2, &node_key(2)));
    assert_eq!(found(good.clone()), None);

    // No approvals, too few, or an outsider's in the organisations' names.
    assert_eq!(found(chain.lost(2, &[])), refused);
    assert_eq!(found(chain.lost(2, &administrators()[..1])), refused);
    assert_eq!(found(chain.lost(2, &[outsider_key(10), outsider_key(11)])), refused);
    // What they signed was changed since: another survivor, one who is kept, a later end.
    let changed = |change: fn(&mut RecoveryRequest)| {
        let mut request = good.clone();
        change(&mut request.request);
        found(request)
    };
    assert_eq!(changed(|request| request.learners = vec![Slot(1)]), refused);
    assert_eq!(changed(|request| request.expires_at = request.expires_at.plus(1)), refused);
    // They signed it, and it does not fit: of another network, expired, of another membership, and with a certificate
    // that is not there.
    let signed = |change: fn(&mut RecoveryRequest)| {
        let mut request = good.request.clone();
        change(&mut request);
        found(approved(request, &administrators()))
    };
    assert_eq!(signed(|_| {}), None);
    assert_eq!(signed(|request| request.network = genesis(2, membership(3)).header().network), refused);
    assert_eq!(signed(|request| request.expires_at = START), refused);
    assert_eq!(signed(|request| request.expected_hash = request.tip.hash), refused);
    assert_eq!(signed(|request| request.certified = Height(1)), refused);
    assert_eq!(signed(|request| request.learners = vec![Slot(1), Slot(1)]), Some((Height(2), "wrong_membership")));

    // The survivor that they chose does not sign, but another node.
    let by_other = chain.recovery(good.clone(), 1, &node_key(1));
    assert_eq!(chain.found_with(by_other), Some((Height(2), "unknown_proposer")));
    let stolen_name = chain.recovery(good.clone(), 2, &node_key(1));
    assert_eq!(chain.found_with(stolen_name), Some((Height(2), "wrong_signature")));

    // It served on one block, and serves on no other: not on the next, not after itself.
    let mut later = chain.clone();
    later.lead(transactions_of(Vec::new()));
    let again = later.recovery(good.clone(), 2, &node_key(2));
    assert_eq!(later.found_with(again), Some((Height(3), "wrong_recovery")));
    let mut done = chain.clone();
    done.write(done.recovery(good.clone(), 2, &node_key(2)));
    let twice = done.recovery(good, 2, &node_key(2));
    assert_eq!(done.found_with(twice), Some((Height(3), "wrong_recovery")));
}

/// One kind of request has the signatures of the other.
#[test]
fn a_request_for_a_change_recovers_nothing_and_one_for_a_recovery_changes_nothing() {
    let chain = Chain::honest();
    let change = chain.request(with_newcomer(3), &administrators());
    let lost = chain.lost(2, &administrators());
    let recovery = SignedRecovery { approvals: change.approvals.clone(), ..lost.clone() };
    let block = chain.recovery(recovery, 2, &node_key(2));
    assert_eq!(chain.found_with(block), Some((Height(2), "wrong_recovery")));
    let joint = chain.joint(SignedRequest { approvals: lost.approvals, ..change });
    let block = chain.sealed_by(&node_key(0), joint);
    assert_eq!(chain.found_with(block), Some((Height(2), "wrong_change")));
}

#[test]
fn a_recovery_elects_no_leader_takes_no_vote_from_others_and_its_term_is_out_of_reach() {
    let chain = Chain::honest();
    let good = chain.recovery(chain.lost(2, &administrators()), 2, &node_key(2));
    // In a term that those who were left behind will come to.
    let tip = &chain.tip;
    let time = good.header().time;
    let by_survivor = |term, body| {
        let header = tip.next(term, time, Slot(2), tip.header().executed, &body);
        rules::seal(header, body, &node_key(2)).unwrap()
    };
    let block = by_survivor(tip.header().term.plus(RECOVERY_TERM_JUMP - 1), good.body().clone());
    assert_eq!(chain.found_with(block), Some((Height(2), "wrong_recovery")));
    // More than the survivor has a vote.
    let (_, request) = good.recovery().unwrap();
    let body = membership_of(MembershipRecord::Recovery { membership: membership(3), request: request.clone() });
    let term = good.header().term;
    let block = by_survivor(term, body);
    assert_eq!(chain.found_with(block), Some((Height(2), "wrong_recovery")));

    let mut recovered = chain;
    recovered.write(good);
    let unled = recovered.sealed_by(&node_key(2), transactions_of(Vec::new()));
    assert_eq!(recovered.found_with(unled), Some((Height(3), "term_not_opened")));
    // The former majority elects one of its own on it.
    let outvoted = opening(&recovered.tip, term.next(), 0, &[0, 1]);
    assert_eq!(recovered.found_with(outvoted), Some((Height(3), "wrong_votes")));
}

/// While a change is under way, the quorum is lost: one who was to leave goes on, and the change is dropped.
#[test]
fn a_change_under_way_ends_with_the_quorum() {
    let mut chain = changing(with_newcomer(3));
    let leaving = chain.lost(2, &administrators());
    chain.write(chain.recovery(leaving, 2, &node_key(2)));
    let term = chain.tip.header().term.next();
    chain.write(opening(&chain.tip, term, 2, &[2]));
    assert_eq!(chain.found(), None);
    assert_eq!((chain.tip.pending_change(), chain.tip.membership().nodes.len()), (None, 1));
}

/// What a leader does to a header.
type Change<'a> = &'a dyn Fn(&mut Header);

/// The leader signs it all, and each header breaks one rule.
#[test]
fn a_leader_that_breaks_one_rule_in_a_header_is_found() {
    let mut chain = Chain::honest();
    chain.lead(transactions_of(Vec::new()));
    let found = |change: &dyn Fn(&mut Header)| {
        let mut header = next(&chain.tip, transactions_of(Vec::new())).header().clone();
        change(&mut header);
        let mut forged = chain.clone();
        forged.write(rules::seal(header, transactions_of(Vec::new()), &node_key(0)).unwrap());
        // As an export, because no store takes a block that does not name the last one.
        let report = verify_export(&export(&forged.blocks), &forged.blocks[0]).unwrap();
        forged.first_of(&report).map(|(_, kind)| kind)
    };
    assert_eq!(found(&|_| {}), None);
    let elsewhere = chain.blocks[0].hash();
    let changes: [(Change<'_>, &str); 11] = [
        (&|h| h.network = NetworkId(elsewhere), "wrong_network"),
        (&|h| h.previous = elsewhere, "wrong_previous"),
        (&|h| h.time = START, "time_falls"),
        (&|h| h.chain_root = elsewhere, "wrong_chain_root"),
        (&|h| h.term = Term(0), "term_falls"),
        (&|h| h.term = Term(2), "term_not_opened"),
        (&|h| h.proposer = Slot(1), "not_the_leader"),
        (&|h| h.membership = Height(1), "wrong_membership_height"),
        (&|h| h.executed.state_digest = elsewhere, "executed_changed"),
        (&|h| h.executed.height = h.height, "executed_ahead"),
        (&|h| h.executed.height = Height(1), "wrong_executed"),
    ];
    for (change, kind) in changes {
        assert_eq!(found(change), Some(kind));
    }
}

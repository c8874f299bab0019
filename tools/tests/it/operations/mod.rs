//! Random operations from the manual, through the command line, on real processes and under a steady load.
//!
//! The seed fixes the operations and their targets, but not the timing. Every round has each kind of operation, once or
//! twice in a row. After each one the network must settle without other help. `docs/contributing.md` lists the variables.

mod consortium;
mod edits;
mod load;
mod members;
mod mishaps;
mod nodes;

use quipu_testkit::{by_tier, first_seed, number};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::consortium::Consortium;
use self::load::Load;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    AddNode,
    Promote,
    Demote,
    RemoveNode,
    Replace,
    Move,
    RotateNode,
    RotateStoppedNode,
    KillDuringRotation,
    RotatePeersOfStoppedNode,
    BackUpAndRestore,
    ArchiveAndPrune,
    Kill,
    Restart,
    AddMember,
    RevokeMember,
    RotateMember,
    RotateGatewayMember,
    RotateAdministrator,
    AddOrganisation,
    RemoveOrganisation,
    Upgrade,
    KillGateway,
    Delegate,
    Withdraw,
    RevokeAlone,
    RotateAlone,
    RotateGatewayMemberAlone,
}

const KINDS: [Kind; 28] = {
    use Kind::*;
    [
        AddNode,
        Promote,
        Demote,
        RemoveNode,
        Replace,
        Move,
        RotateNode,
        RotateStoppedNode,
        KillDuringRotation,
        RotatePeersOfStoppedNode,
        BackUpAndRestore,
        ArchiveAndPrune,
        Kill,
        Restart,
        AddMember,
        RevokeMember,
        RotateMember,
        RotateGatewayMember,
        RotateAdministrator,
        AddOrganisation,
        RemoveOrganisation,
        Upgrade,
        KillGateway,
        Delegate,
        Withdraw,
        RevokeAlone,
        RotateAlone,
        RotateGatewayMemberAlone,
    ]
};

/// Performs an operation `times` times in a row, after the operations that it needs first.
fn perform(network: &mut Consortium, mut load: Option<&mut Load>, kind: Kind, times: usize) {
    let mut targets = match kind {
        Kind::AddNode => network.make_room(times),
        Kind::Promote => network.learners(times),
        Kind::Demote | Kind::RemoveNode => network.spare_voters(times),
        // A replacement is a learner, which the second operation replaces again.
        Kind::Replace | Kind::BackUpAndRestore => network.spare_voters(1),
        Kind::Move => vec![network.any_node(false)],
        Kind::RevokeMember | Kind::RevokeAlone => network.clerks(times),
        Kind::RotateMember => network.clerks(1),
        Kind::RotateAlone => network.revoked_or_other_clerk(),
        Kind::RemoveOrganisation => network.guests(times),
        _ => vec![network.any_node(true)],
    };
    for _ in 0..times {
        let target = targets[0].clone();
        network.note(&format!("# {kind:?}"));
        let changes = network.operations;
        match kind {
            Kind::AddNode => drop(network.add_node()),
            Kind::Promote => network.promote(&targets.remove(0)),
            Kind::Demote => network.demote(&targets.remove(0)),
            Kind::RemoveNode => network.remove_node(&targets.remove(0)),
            Kind::Replace => targets[0] = network.replace(&target),
            Kind::Move => network.move_node(&target),
            Kind::RotateNode => network.rotate_node(&target),
            Kind::RotateStoppedNode => network.while_stopped(Some(&target), |it| it.register_next_key(&target, "")),
            Kind::KillDuringRotation => network.kill_during_rotation(&target),
            Kind::RotatePeersOfStoppedNode => network.rotate_peers_of(&target),
            Kind::BackUpAndRestore => targets[0] = network.back_up_and_restore(&target),
            Kind::ArchiveAndPrune => network.archive_and_prune(&target),
            Kind::Kill => network.restart(&target, true),
            Kind::Restart => network.restart(&target, false),
            Kind::AddMember => drop(network.add_clerk()),
            Kind::RevokeMember => network.revoke_clerk(&targets.remove(0)),
            Kind::RotateMember => network.rotate_clerk(&target),
            Kind::RotateGatewayMember => network.rotate_gateway_member(),
            Kind::RotateAdministrator => network.rotate_administrator(),
            Kind::AddOrganisation => drop(network.add_guest()),
            Kind::RemoveOrganisation => network.remove_guest(&targets.remove(0)),
            Kind::Upgrade => network.upgrade(),
            Kind::KillGateway => load.as_mut().unwrap().kill_gateway(network.random.random_range(0..2)),
            Kind::Delegate => network.change_delegation(),
            Kind::Withdraw => network.withdraw(),
            Kind::RevokeAlone => network.revoke_alone(&targets.remove(0)),
            Kind::RotateAlone => network.rotate_alone(&target),
            Kind::RotateGatewayMemberAlone => network.rotate_gateway_member_alone(),
        }
        // Membership changes count themselves.
        network.operations = network.operations.max(changes + 1);
        network.settle();
        network.note("all nodes have caught up");
        network.check_edited_keys();
        load.iter().for_each(|load| load.wait_for_progress());
    }
}

fn run_seed(engine: &str, seed: u64) {
    let rounds = number("QUIPU_OPERATION_ROUNDS", 1);
    println!("QUIPU_CHAOS_SEED={seed} QUIPU_OPERATION_ROUNDS={rounds} on {engine}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut network = Consortium::found(engine, StdRng::seed_from_u64(random.random()));
    let mut load = Load::start(&network);
    for round in 0..rounds {
        let mut kinds = KINDS;
        kinds.shuffle(&mut random);
        for kind in kinds {
            // Each kind comes twice in a row in one of two consecutive seeds or rounds.
            let is_doubled = (kind as u64 ^ seed ^ round) % 2 == 1;
            perform(&mut network, Some(&mut load), kind, 1 + usize::from(is_doubled));
        }
    }
    network.wait_until_pruned();
    network.check_edited_keys();
    let writes = load.finish(&network);
    network.check_copies();
    println!("passed: {} operations, under {writes} acknowledged writes", network.operations);
}

fn run(engine: &str) {
    quipu_testkit::needs_quiet("it has writers of its own, and expects only their keys in each stream");
    let first = number("QUIPU_CHAOS_SEED", first_seed());
    let seeds = if std::env::var_os("QUIPU_CHAOS_SEED").is_some() { 1 } else { by_tier(1, 2) };
    (0..seeds).for_each(|offset| run_seed(engine, first.wrapping_add(offset)));
}

mod full_tier {
    #[test]
    #[ignore = "full tier: searches random operations"]
    fn every_operation_works_in_any_order_on_raft() {
        super::run("raft");
    }

    #[test]
    #[ignore = "full tier: searches random operations"]
    fn every_operation_works_in_any_order_on_paxos() {
        super::run("paxos");
    }

    #[test]
    #[ignore = "full tier: searches random operations"]
    fn every_operation_works_in_any_order_on_bft() {
        super::run("bft");
    }
}

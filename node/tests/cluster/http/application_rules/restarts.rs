//! How many requests and transactions a write takes if the state or the rules change under it, or its node lies.

use futures_util::future::join_all;
use quipu_client::protocol::{ResponseBody, TransactionStatus};
use quipu_client::rules::MAX_ATTEMPTS;
use quipu_client::{Applied, WriteError};
use quipu_fixtures::fixture::require;
use quipu_ledger::limits::MAX_OPERATIONS;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::{Outcome, Reason};

use super::interposer::Interposer;
use super::{delete, key_of, put, rule, shipment};
use crate::governed::{Governor, WAIT, namespace};
use crate::http::bank::Bank;

/// The failure of the require that follows one put.
const OUTDATED: Reason = Reason::RequirementFailed { operation: 1 };

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// Creates or deletes the declared key just before each of this many transactions.
    Flips(usize),
    /// Reports that the declared read has failed, whatever the outcome is.
    Lies,
}

/// Returns the result of a write, and the number of transactions that it has signed.
async fn write(
    governor: &Governor,
    node: &mut Interposer,
    operations: &[Operation],
    fault: Fault,
) -> (Result<Applied, WriteError>, usize) {
    let writer = node.client.writer(&governor.key, governor.network, WAIT);
    let mut signed = 0;
    let serve = async {
        while let Some((transaction, reply)) = node.submissions.recv().await {
            signed += 1;
            if matches!(fault, Fault::Flips(count) if signed <= count) {
                let flip = match &transaction.body().operations[1] {
                    Operation::Require { condition: Condition::Absent, .. } => put("orders", "flag", "1"),
                    _ => delete("orders", "flag"),
                };
                governor.apply(vec![flip]).await;
            }
            reply.respond(match governor.client.submit(&transaction, WAIT).await.unwrap() {
                ResponseBody::Executed(status) if fault == Fault::Lies => {
                    let outcome = Outcome::Failed(OUTDATED);
                    ResponseBody::Executed(TransactionStatus { outcome, ..status })
                }
                response => response,
            });
        }
    };
    let result = tokio::select! {
        result = writer.apply(operations) => result,
        () = serve => panic!("the interposer has stopped"),
    };
    (result, signed)
}

pub(super) async fn check_all(bank: &Bank) {
    let governor = &bank.governor;
    let node = &mut Interposer::start(&bank.served.network).await;
    let one = [put("default", "k", "1")];
    governor.set_rules("default", Vec::new()).await;
    for is_first in [true, false] {
        write(governor, node, &one, Fault::None).await.0.unwrap();
        assert_eq!(node.take_reads() > 0, is_first);
    }

    // The client still believes that there are no rules.
    governor.set_rules("default", vec![rule("open", "get('orders', 'flag') != 'closed'")]).await;
    for (fault, expected) in [(Fault::None, 2), (Fault::None, 1), (Fault::Flips(1), 2), (Fault::Lies, 1)] {
        let (result, signed) = write(governor, node, &one, fault).await;
        assert_eq!((result.map(drop), signed), (Ok(()), expected));
    }
    let endless = write(governor, node, &one, Fault::Flips(MAX_ATTEMPTS)).await;
    assert!(matches!(endless, (Err(WriteError::Failed { reason: OUTDATED, .. }), MAX_ATTEMPTS)), "{endless:?}");

    let own = [one[0].clone(), require("orders", "o1", Condition::Absent)];
    let failed = write(governor, node, &own, Fault::None).await;
    assert!(matches!(failed, (Err(WriteError::Failed { reason: OUTDATED, .. }), 1)), "{failed:?}");
    let full = write(governor, node, &vec![one[0].clone(); MAX_OPERATIONS], Fault::None).await;
    assert!(matches!(full, (Err(WriteError::Failed { detail: Some(Detail::UndeclaredRead), .. }), 1)), "{full:?}");

    concurrent_declarations_share_their_requests(node);
    the_references_in_a_list_are_read_together(governor, node).await;
}

async fn the_references_in_a_list_are_read_together(governor: &Governor, node: &Interposer) {
    let lines = Vec::from_iter((0..100).map(|number| format!("line/{number}")));
    governor.apply(lines.iter().map(|line| put("orders", line.as_str(), "{}")).collect()).await;
    governor.set_rules("default", vec![rule("lines", "new.all(line, get('orders', line) != null)")]).await;
    node.client.forget_rules();
    let write = [put("default", "k", format!("{lines:?}"))];
    let requires = node.client.declare_reads(governor.key.public(), &write, WAIT).await.unwrap();
    let requests = node.take_reads();
    assert!(requests < 10, "{requests}");
    governor.apply([&write[..], &requires].concat()).await;
}

/// One thread, so that the batches do not depend on scheduling. They have more keys than one request takes.
fn concurrent_declarations_share_their_requests(node: &Interposer) {
    let orders = Vec::from_iter((0..1500).map(|number| format!("o{number}")));
    let sender = key_of("ann").public();
    let declare =
        async |order: &String| node.client.declare_reads(sender, &shipment(order, "booked", order), WAIT).await;
    node.take_reads();
    let declared = tokio::task::block_in_place(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(join_all(orders.iter().map(declare)))
    });
    for (order, requires) in orders.into_iter().zip(declared) {
        let condition = if ["o1", "o2"].contains(&order.as_str()) { Condition::Present } else { Condition::Absent };
        let namespace = namespace("orders");
        let key = order.into();
        assert_eq!(requires, Ok(vec![Operation::Require { namespace, key, condition }]));
    }
    let requests = node.take_reads();
    assert!(requests < 150, "{requests}");
}

//! Short text forms of messages and writes for transcripts: heights and terms, without hashes.

use quipu_consensus::message::Message;
use quipu_consensus::output::LogOperation;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::AnyHostMessage;
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::engine_host::HostMessage;
use quipu_crypto::id::{BlockId, Height};

/// A block: `height@term`.
pub fn id(id: BlockId) -> String {
    format!("{}@{}", id.height, id.term)
}

fn range(blocks: &[SimulatedBlock]) -> String {
    match blocks {
        [] => "nothing".to_owned(),
        [one] => id(one.id),
        [first, .., last] => format!("{}..{}", id(first.id), id(last.id)),
    }
}

fn answer(granted: bool) -> &'static str {
    if granted { "yes" } else { "no" }
}

/// A message.
pub fn message(message: &AnyHostMessage) -> String {
    match message {
        AnyHostMessage::Shared(HostMessage::Engine(message)) => said(message),
        AnyHostMessage::Shared(HostMessage::Signed(statement)) => {
            format!("signs {} in t{}", id(statement.block), statement.view)
        }
        AnyHostMessage::Paxos(message) => paxos(message),
        other => format!("{other:?}"),
    }
}

fn paxos(message: &PaxosMessage<SimulatedBlock>) -> String {
    match message {
        PaxosMessage::HeartbeatRequest { .. } => "heartbeat?".to_owned(),
        PaxosMessage::HeartbeatReply(reply) => {
            format!("heartbeat t{}: would promise: {}", reply.term, answer(reply.would_promise))
        }
        PaxosMessage::Prepare(request) => format!("prepare t{}? last {}", request.term, id(request.last)),
        PaxosMessage::Promise(promise) => format!("promise t{}: tip {}", promise.ballot, id(promise.tip)),
        PaxosMessage::SuffixRequest(request) => format!("fetch {} after {}", id(request.target), id(request.after)),
        PaxosMessage::Suffix(suffix) if suffix.end.is_none() => format!("cannot supply {}", id(suffix.target)),
        PaxosMessage::Suffix(suffix) => format!(
            "piece of {}: {} after {}, commit {}",
            id(suffix.target),
            range(&suffix.blocks),
            id(suffix.previous),
            suffix.commit.height
        ),
        PaxosMessage::RelayedHello { origin, .. } => format!("relayed hello of {origin}"),
        PaxosMessage::RelayedWelcome { origin, responder, .. } => {
            format!("relayed welcome of {responder} for {origin}")
        }
    }
}

fn asked(height: Height) -> String {
    if height == Height::ZERO { String::new() } else { format!(", sign {height}") }
}

fn said(message: &Message<SimulatedBlock>) -> String {
    match message {
        Message::Append(append) => format!(
            "append t{}: {} after {}, commit {}{}",
            append.term,
            range(&append.blocks),
            id(append.previous),
            append.commit.height,
            asked(append.sign_at)
        ),
        Message::Accepted(accepted) => format!("accepted t{}: upto {}", accepted.term, id(accepted.upto)),
        Message::Rejected(rejected) => format!(
            "rejected t{}: at {}, conflict t{} from {}, tip {}",
            rejected.term,
            rejected.previous,
            rejected.conflict_term,
            rejected.conflict_first,
            id(rejected.tip)
        ),
        Message::PreVote(ask) => format!("pre-vote t{}? last {}", ask.term, id(ask.last)),
        Message::PreVoteAnswer(vote) => format!("pre-vote t{}: {}", vote.term, answer(vote.granted)),
        Message::RequestVote(ask) => format!("vote t{}? last {}", ask.term, id(ask.last)),
        Message::VoteAnswer(vote) => format!("vote t{}: {}", vote.term, answer(vote.granted)),
        Message::Hello(hello) if hello.claimed => format!("claims start {}", hello.start),
        Message::Hello(hello) => format!("hello start {} t{} tip {}", hello.start, hello.term, id(hello.tip)),
        Message::Welcome(welcome) => format!(
            "welcome{}, remembers start {} vote t{} accepted {}",
            if welcome.takes_part { "" } else { " by one who takes no part" },
            welcome.remembered.start,
            welcome.remembered.vote,
            id(welcome.remembered.accepted)
        ),
        Message::TimeoutNow(order) => format!("timeout-now t{}", order.term),
        Message::Want(want) => format!("wants {}", want.height),
        Message::Found(found) => match &found.block {
            Some(block) => format!("found {}", id(block.id)),
            None => format!("has no {}", found.height),
        },
    }
}

/// A write.
pub fn write(operations: &[LogOperation<SimulatedBlock>]) -> String {
    let one = |operation: &LogOperation<SimulatedBlock>| match operation {
        LogOperation::SetVote(record) => match record.voted_for {
            Some(slot) => format!("term {} vote {slot}", record.term),
            None => format!("term {}", record.term),
        },
        LogOperation::Truncate { from } => format!("cut {from}"),
        LogOperation::Append(blocks) => format!("append {}", range(blocks)),
        LogOperation::CommitHint(height) => format!("hint {height}"),
        LogOperation::Remember { peer, .. } => format!("remember {peer}"),
        LogOperation::Restore(block) => format!("restore {}", id(block.id)),
        // It goes with every synced write, and says what the write says.
        LogOperation::Watermark(_) => String::new(),
        LogOperation::Start(number) => format!("start {number}"),
        LogOperation::Recover(Some(lacking)) => format!("recovers {}", id(*lacking)),
        LogOperation::Recover(None) => "recovered".to_owned(),
        LogOperation::Signed { view, block } if block.height == Height::MAX => format!("signs no more in t{view}"),
        LogOperation::Signed { block, .. } => format!("signed {}", id(*block)),
    };
    let said: Vec<String> = operations.iter().map(one).filter(|said| !said.is_empty()).collect();
    said.join(", ")
}

//! Commands that construct messages and watermarks by hand, including false ones.

use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::{
    Append, AppendAck, AppendRejection, ExecutionReport, Message, RepairResponse, TimeoutNow, VoteRequest,
    VoteResponse, VoteSignature, Watermark, Welcome,
};
use quipu_consensus::output::LogOperation;
use quipu_consensus::paxos::BallotRules;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::AnyHostMessage;
use quipu_consensus::simulator::process::SimProcess;
use quipu_crypto::id::{Height, Term};

use super::arguments::Arguments;
use super::{Block, Host, ProcessEvent, Script, show};

impl<R: BallotRules + Clone> Script<R> {
    /// Delivers a hand-made message. Between Paxos nodes `vote` is a `Prepare`. A `pre-vote` stays one, because it is
    /// there for its term and tip, which a heartbeat request lacks, and because a Paxos node must answer it too.
    pub(super) fn forge(&mut self, kind: &str, arguments: &Arguments<'_>) {
        let (from, to) = arguments.way(0);
        let runs_paxos = |slot| self.nodes.get(&slot).map_or(self.engine, |node| node.engine) == EngineKind::Paxos;
        let message = match kind {
            "append" => Message::Append(self.append(arguments)).into(),
            "vote" if runs_paxos(from) && runs_paxos(to) => {
                AnyHostMessage::Paxos(PaxosMessage::Prepare(self.request(arguments)))
            }
            "vote" => Message::RequestVote(self.request(arguments)).into(),
            "pre-vote" => Message::PreVote(self.request(arguments)).into(),
            _ => self.answer(kind, arguments).into(),
        };
        self.say(format!("{from}>{to} {}", show::message(&message)));
        let session = self.sessions.get(&(to, from)).copied().unwrap_or_default();
        self.event(to, ProcessEvent::Receive(from, session, message));
    }

    /// The chain that the message speaks of.
    fn spoken(&self, arguments: &Arguments<'_>) -> Vec<Block> {
        self.chain(arguments.value("chain").unwrap_or(""))
    }

    /// `note N term=T chain=C upto=H`: sets N's own watermark to block H of chain C, in term T.
    pub(super) fn note(&mut self, arguments: &Arguments<'_>) -> Result<(), String> {
        let chain = self.spoken(arguments);
        let upto = arguments.number("upto").map(|upto| usize::try_from(upto).unwrap());
        // A planted bug may leave it shorter than the text supposes.
        let accepted = chain.get(upto.unwrap_or(chain.len() - 1)).ok_or("the chain ends below")?.id;
        let disk = &mut self.node(arguments.slot(0)).disk.durable;
        let noted =
            Watermark { start: Host::<R>::starts(disk), vote: term(arguments), accepted, accepted_in: accepted.term };
        Host::<R>::apply(disk, &vec![LogOperation::Watermark(noted)]);
        Ok(())
    }

    /// began N at=S: its disk says that it has claimed start S.
    pub(super) fn began(&mut self, arguments: &Arguments<'_>) {
        let claimed = vec![LogOperation::Start(arguments.number("at").unwrap())];
        Host::<R>::apply(&mut self.node(arguments.slot(0)).disk.durable, &claimed);
    }

    /// append N>M term=T chain=C from=H upto=H commit=H sign=H: the blocks of C above `from`, to its end or to `upto`;
    /// what is committed may lie beyond them.
    fn append(&self, arguments: &Arguments<'_>) -> Append<Block> {
        let chain = self.spoken(arguments);
        let at = |height: u64| chain[usize::try_from(height).unwrap()].id;
        let first = arguments.number("from").unwrap_or(chain.last().unwrap().id.height.0);
        let last = arguments.number("upto").unwrap_or(chain.last().unwrap().id.height.0);
        let sent = usize::try_from(first).unwrap() + 1..usize::try_from(last).unwrap() + 1;
        Append {
            term: term(arguments),
            previous: at(first),
            blocks: chain[sent].to_vec(),
            commit: at(arguments.number("commit").unwrap_or(0)),
            read_token: 0,
            sign_at: Height(arguments.number("sign").unwrap_or(0)),
        }
    }

    /// vote or pre-vote N>M term=T chain=C round=R transfer=1.
    fn request(&self, arguments: &Arguments<'_>) -> VoteRequest {
        VoteRequest {
            term: term(arguments),
            round: arguments.number("round").unwrap_or(1),
            last: self.spoken(arguments).last().unwrap().id,
            membership: Height::ZERO,
            transfer: arguments.number("transfer").is_some(),
        }
    }

    /// voted N>M round=R, accepted upto=H (the end of C where it is missing), refused at=H (by one that ends with C),
    /// welcome start=S vote=T (it remembers that the end of C was acknowledged), timeout-now; each with term=T chain=C;
    /// found (the end of C).
    fn answer(&self, kind: &str, arguments: &Arguments<'_>) -> Message<Block> {
        let last = self.spoken(arguments).last().unwrap().id;
        if kind == "found" {
            let height = last.height;
            let hash = last.hash;
            let block = self.spoken(arguments).pop();
            return Message::Found(RepairResponse { height, hash, block });
        }
        let term = term(arguments);
        match kind {
            "voted" => Message::VoteAnswer(VoteResponse {
                term,
                round: arguments.number("round").unwrap_or(1),
                granted: true,
                last,
                signature: VoteSignature::default(),
            }),
            "accepted" => Message::Accepted(AppendAck {
                term,
                upto: match arguments.number("upto") {
                    Some(height) => self.spoken(arguments)[usize::try_from(height).unwrap()].id,
                    None => last,
                },
                executed: ExecutionReport::default(),
                read_token: 0,
            }),
            "refused" => Message::Rejected(AppendRejection {
                term,
                previous: Height(arguments.number("at").unwrap()),
                conflict_term: last.term,
                conflict_first: last.height,
                tip: last,
                read_token: 0,
            }),
            "welcome" => Message::Welcome(Welcome {
                nonce: arguments.number("process").unwrap(),
                term,
                tip: last,
                takes_part: true,
                remembered: Watermark {
                    start: arguments.number("start").unwrap_or(0),
                    vote: Term(arguments.number("vote").unwrap()),
                    accepted: last,
                    accepted_in: Term(arguments.number("vote").unwrap()),
                },
                membership: (Height::ZERO, self.setup.configuration.clone()),
            }),
            _ => Message::TimeoutNow(TimeoutNow { term, target: arguments.way(0).1 }),
        }
    }
}

fn term(arguments: &Arguments<'_>) -> Term {
    Term(arguments.number("term").unwrap())
}
